use derive_more::Display;
use tidings::view::Incarnation;
use tidings::{Node, NodeId};

/// The handle of an inbox: its node, the node's incarnation, and a secret, as in
/// `n1-1764182400000-` and 32 hexadecimal digits. Agents return it unchanged.
#[derive(Clone, PartialEq, Eq, Display)]
#[display("{node}-{incarnation}-{secret}")]
pub(crate) struct InboxHandle {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// It is random, so nobody can guess it.
    pub(crate) secret: String,
}

impl InboxHandle {
    /// Creates the handle of a new inbox on this node.
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            node: node.name().clone(),
            incarnation: node.incarnation(),
            secret: format!("{:0SECRET_BYTES$x}", rand::random::<u128>()),
        }
    }

    /// Parses a handle. Returns `None` if the text is none.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.rsplitn(3, '-');
        let secret = parts.next().filter(|part| part.len() == SECRET_BYTES)?;
        let incarnation: u64 = parts.next()?.parse().ok()?;
        Some(Self {
            node: NodeId::parse(parts.next()?).ok()?,
            incarnation: incarnation.into(),
            secret: secret.to_owned(),
        })
    }
}

/// The length of the secret: 128 bits in hexadecimal.
const SECRET_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_has_one_form() {
        let secret = "0123456789abcdef".repeat(2);
        for node in ["n1", "a-b-7"] {
            let text = format!("{node}-1764182400000-{secret}");
            let handle = InboxHandle::parse(&text).unwrap();
            assert_eq!(handle.node.as_str(), node);
            assert_eq!(handle.to_string(), text);
        }
        for none in [
            "",
            "n1",
            &secret,
            &format!("n1-{secret}"),
            &format!("n1-x-{secret}"),
        ] {
            assert!(InboxHandle::parse(none).is_none(), "{none}");
        }
    }
}
