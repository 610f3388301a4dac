use bytes::Bytes;
use tidings_identity::{Document, DocumentWatch, Documents};

/// The revocation lists or policies that are still to be sent over one link: the newest of each
/// authority when the link comes up, and each newer one later. So at most one of each authority
/// waits, and there is always room.
#[derive(Debug)]
pub(crate) struct DocumentOutbox<D> {
    documents: Documents<D>,
    watch: DocumentWatch,
    sent: Vec<D>,
    unsent: Vec<D>,
}

impl<D: Document> DocumentOutbox<D> {
    pub(crate) fn new(documents: &Documents<D>) -> Self {
        // Watch before reading. A change in between is then seen twice, and not missed.
        let watch = documents.watch();
        Self {
            documents: documents.clone(),
            watch,
            sent: Vec::new(),
            unsent: documents.lists(),
        }
    }

    /// Returns the next document to send, if there is one.
    pub(crate) fn next(&mut self) -> Option<Bytes> {
        if self.watch.has_changed() {
            self.refill();
        }
        let document = self.unsent.pop()?;
        self.sent
            .retain(|sent| sent.authority() != document.authority());
        let bytes = Bytes::copy_from_slice(document.as_bytes());
        self.sent.push(document);
        Some(bytes)
    }

    /// Waits until there may be another document. Cancelling the call loses nothing.
    pub(crate) async fn changed(&mut self) {
        self.watch.changed().await;
        self.refill();
    }

    fn refill(&mut self) {
        self.unsent = self.documents.lists();
        self.unsent.retain(|document| !self.sent.contains(document));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidings_identity::{Authority, Identity, Revocations, Validity};

    use super::*;

    #[test]
    fn each_revocation_list_is_sent_once_and_only_the_newest() {
        let s = Duration::from_secs;
        let validity = Validity::starting(s(1_800_000_000), s(3600)).unwrap();
        let authority = Authority::create(&"c".parse().unwrap(), validity).unwrap();
        let node = authority.issue(&"n1".parse().unwrap(), validity).unwrap();
        let ca = authority.certificate_pem();
        let identity = Identity::from_pem(ca, &node.certificate_pem, &node.key_pem).unwrap();
        let revocations = Revocations::new(&identity);
        let mut before = DocumentOutbox::new(&revocations);
        assert_eq!(before.next(), None);

        let mut list = None;
        for node in ["n2", "n3"] {
            let next = authority.revoke(list.as_ref(), &node.parse().unwrap(), s(9));
            let next = next.unwrap();
            revocations.learn(&next).unwrap();
            list = Some(next);
        }
        let newest = list.map(|list| Bytes::copy_from_slice(list.as_bytes()));
        assert_eq!([before.next(), before.next()], [newest.clone(), None]);
        let mut after = DocumentOutbox::new(&revocations);
        assert_eq!([after.next(), after.next()], [newest, None]);
    }
}
