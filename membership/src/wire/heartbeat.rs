//! Heartbeats that no other node can forge.
//!
//! A node counts its heartbeats. A digest carries the count and a *token* that proves it. The
//! tokens of an epoch form a hash chain: each is the hash of the next. So a node that knows one
//! token can verify all later ones, but cannot create any. The first token of an epoch is its
//! *anchor*. The node publishes the anchors of the current and the next epoch in a signed record.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::Mutex;
use tidings_identity::{NodeRun, SignError, Signer};
use tokio::time::Instant;

use crate::wire::reader::COUNT_MAX;
use crate::wire::signed_record::first;
use crate::wire::write_run;

/// The heartbeat of this node. Clones share the count.
///
/// It advances only when it is sent, because each step costs every peer a hash, and each epoch a
/// signature check.
#[derive(Debug, Clone)]
pub(crate) struct HeartbeatSource {
    hash_chain: HashChain,
    secret: [u8; 32],
    /// The count, and the time from which on it may advance again.
    count: Arc<Mutex<(u64, Instant)>>,
    tick: Duration,
    /// The epoch of the last returned heartbeat, and its tokens.
    epoch: u64,
    tokens: Arc<[Token]>,
}

/// A heartbeat count and its token. The default value stands for no heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) count: u64,
    pub(crate) token: Token,
}

/// The proof of a heartbeat. To forge the next one takes about 2^64 attempts.
pub(crate) type Token = u64;

/// Verifies the heartbeats of one incarnation of another node.
#[derive(Debug)]
pub(crate) struct HeartbeatVerifier {
    hash_chain: HashChain,
    /// The anchors of one or two epochs, sorted.
    anchors: Vec<Heartbeat>,
    last: Heartbeat,
}

/// The result of checking a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeartbeatCheck {
    /// It is valid and the newest.
    New,
    /// This heartbeat or a newer one is already known.
    Old,
    /// No known anchor can verify it.
    Unknown,
    /// It is forged.
    Forged,
}

/// The salt that makes the hash chains of one incarnation unique.
#[derive(Debug, Clone, Copy)]
struct HashChain([u8; 16]);

impl HeartbeatSource {
    /// Starts the heartbeat of this incarnation. It advances at most once per `tick`.
    pub(crate) fn new(run: &NodeRun, signer: &Signer, tick: Duration) -> Result<Self, SignError> {
        let hash_chain = HashChain::of(run);
        // Only this node can make this signature, and it never publishes it.
        let secret = signer.sign(&[SECRET, &hash_chain.0].concat())?;
        let secret = first(digest(&SHA256, &secret.bytes).as_ref());
        Ok(Self {
            hash_chain,
            secret,
            count: Arc::new(Mutex::new((0, Instant::now()))),
            tick: tick.max(Duration::from_millis(1)),
            epoch: 0,
            tokens: hash_chain.tokens(&secret, 0),
        })
    }

    /// Returns the text of the record with the anchors of this epoch and the next, or `None` if it
    /// is published already.
    pub(crate) fn new_anchors(&self, published: Option<&str>) -> Option<String> {
        let epoch = self.count() / EPOCH;
        let count = format!("{:x} ", epoch * EPOCH);
        if published.is_some_and(|text| text.starts_with(&count)) {
            return None;
        }
        let anchor = |epoch| self.tokens(epoch)[0];
        Some(format!(
            "{count}{:x} {:x}",
            anchor(epoch),
            anchor(epoch + 1)
        ))
    }

    /// Returns the count of the newest heartbeat.
    pub(crate) fn count(&self) -> u64 {
        self.count.lock().0
    }

    fn tokens(&self, epoch: u64) -> Arc<[Token]> {
        if epoch == self.epoch {
            return Arc::clone(&self.tokens);
        }
        self.hash_chain.tokens(&self.secret, epoch)
    }

    /// Returns the heartbeat to send now.
    pub(crate) fn next(&mut self, now: Instant) -> Heartbeat {
        let count = {
            let (count, due) = &mut *self.count.lock();
            if now >= *due {
                *count += 1;
                *due = now + self.tick;
            }
            *count
        };
        let epoch = count / EPOCH;
        (self.tokens, self.epoch) = (self.tokens(epoch), epoch);
        let token = self.tokens[(count % EPOCH) as usize];
        Heartbeat { count, token }
    }
}

impl HeartbeatVerifier {
    /// Creates a verifier that knows no anchor yet.
    pub(crate) fn new(run: &NodeRun) -> Self {
        Self {
            hash_chain: HashChain::of(run),
            anchors: Vec::new(),
            last: Heartbeat::default(),
        }
    }

    /// Returns the newest verified heartbeat.
    pub(crate) fn last(&self) -> Heartbeat {
        self.last
    }

    /// Reads the anchors of a record. Returns false if the text is invalid.
    pub(crate) fn anchor(&mut self, text: &str) -> bool {
        let numbers = text
            .split(' ')
            .map(|number| u64::from_str_radix(number, 16));
        let numbers: Result<Vec<_>, _> = numbers.collect();
        let Ok(&[count, one, two]) = numbers.as_deref() else {
            return false;
        };
        if count % EPOCH > 0 || count > COUNT_MAX {
            return false;
        }
        let heartbeat = |count, token| Heartbeat { count, token };
        self.anchors = vec![heartbeat(count, one), heartbeat(count + EPOCH, two)];
        true
    }

    /// Checks a heartbeat and remembers it if it is new.
    pub(crate) fn take(&mut self, heartbeat: Heartbeat) -> HeartbeatCheck {
        if heartbeat.count <= self.last.count {
            return HeartbeatCheck::Old;
        }
        let epoch = |count| count / EPOCH;
        let mut known = self.anchors.iter().copied().chain([self.last]).rev();
        let Some(known) = known.find(|known| {
            epoch(known.count) == epoch(heartbeat.count) && *known != Heartbeat::default()
        }) else {
            return HeartbeatCheck::Unknown;
        };
        let mut token = heartbeat.token;
        for count in (known.count..heartbeat.count).rev() {
            token = self.hash_chain.before(count, token);
        }
        if token != known.token {
            return HeartbeatCheck::Forged;
        }
        self.last = heartbeat;
        HeartbeatCheck::New
    }
}

impl HashChain {
    fn of(run: &NodeRun) -> Self {
        let mut bytes = Vec::new();
        write_run(run, &mut bytes);
        Self(first(digest(&SHA256, &bytes).as_ref()))
    }

    /// Returns all tokens of an epoch. The last one derives from the secret, and each
    /// other from the one after it.
    fn tokens(&self, secret: &[u8; 32], epoch: u64) -> Arc<[Token]> {
        let last = [&secret[..], &epoch.to_le_bytes()].concat();
        let mut token = Token::from_le_bytes(first(digest(&SHA256, &last).as_ref()));
        let mut tokens = vec![token];
        for count in (epoch * EPOCH..(epoch + 1) * EPOCH - 1).rev() {
            token = self.before(count, token);
            tokens.push(token);
        }
        tokens.reverse();
        tokens.into()
    }

    /// Returns the token of heartbeat `count`, given that of the next one.
    fn before(&self, count: u64, next: Token) -> Token {
        // A single buffer, because a node computes thousands of these.
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&self.0);
        bytes[16..24].copy_from_slice(&count.to_le_bytes());
        bytes[24..].copy_from_slice(&next.to_le_bytes());
        Token::from_le_bytes(first(digest(&SHA256, &bytes).as_ref()))
    }
}

/// Heartbeats per epoch. To verify one takes at most this many hashes. The fuzzer starts two
/// nodes for each input, and would spend most of its time on their hash chains.
const EPOCH: u64 = if cfg!(fuzzing) { 16 } else { 4_096 };

const SECRET: &[u8] = b"tidings pulse 1\0";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::test_node::{identity, run};

    /// The heartbeat of a node as its signer and its guard hold it, and a verifier.
    fn source() -> (HeartbeatSource, HeartbeatSource, HeartbeatVerifier) {
        let run = run(1, 1);
        let source =
            HeartbeatSource::new(&run, &identity(1).signer(), Duration::from_millis(25)).unwrap();
        (source.clone(), source, HeartbeatVerifier::new(&run))
    }

    /// The text of the record that the node publishes now.
    fn anchors(source: &HeartbeatSource) -> String {
        let text = source.new_anchors(None).unwrap();
        assert_eq!(source.new_anchors(Some(&text)), None);
        text
    }

    /// Returns the last of this many heartbeats, which are sent a second apart.
    fn advance(source: &mut HeartbeatSource, now: &mut Instant, steps: u64) -> Heartbeat {
        let heartbeats = (0..steps).map(|_| {
            *now += Duration::from_secs(1);
            source.next(*now)
        });
        heartbeats.max_by_key(|heartbeat| heartbeat.count).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_verify_against_their_anchor_across_epochs() {
        let (source, mut tokens, mut verifier) = source();
        let mut now = Instant::now();
        let first = tokens.next(now);
        assert_eq!(tokens.next(now), first, "no tick has passed");
        assert_eq!(verifier.take(first), HeartbeatCheck::Unknown);
        assert!(verifier.anchor(&anchors(&source)));
        assert_eq!(
            (verifier.take(first), verifier.take(first)),
            (HeartbeatCheck::New, HeartbeatCheck::Old)
        );
        assert_eq!(verifier.last(), first);
        let mut count = 1;
        for steps in [40, 1_200, 4_000, 3_200] {
            count += steps;
            let heartbeat = advance(&mut tokens, &mut now, steps);
            assert_eq!(heartbeat.count, count);
            assert_eq!(verifier.take(heartbeat), HeartbeatCheck::New, "{count}");
            assert!(verifier.anchor(&anchors(&source)));
        }
        let late = advance(&mut tokens, &mut now, 2 * EPOCH);
        assert_eq!(verifier.take(late), HeartbeatCheck::Unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_cannot_be_forged() {
        let (source, mut tokens, mut verifier) = source();
        let mut now = Instant::now();
        verifier.anchor(&anchors(&source));
        verifier.take(tokens.next(now));
        let true_one = advance(&mut tokens, &mut now, 40);
        for forged in [
            Heartbeat {
                token: 0,
                ..true_one
            },
            Heartbeat {
                count: true_one.count + 1,
                ..true_one
            },
            Heartbeat {
                count: true_one.count - 1,
                ..true_one
            },
            Heartbeat {
                token: true_one.token ^ 1,
                ..true_one
            },
        ] {
            assert_eq!(verifier.take(forged), HeartbeatCheck::Forged);
        }
        assert_eq!(verifier.take(true_one), HeartbeatCheck::New);
        let mut of_another_run = HeartbeatVerifier::new(&run(1, 2));
        of_another_run.anchor(&anchors(&source));
        assert_eq!(of_another_run.take(true_one), HeartbeatCheck::Forged);
    }

    #[test]
    fn invalid_anchor_is_refused() {
        let mut verifier = HeartbeatVerifier::new(&run(1, 1));
        for text in [
            "",
            "0",
            "0 1",
            "0 1 2 3",
            "1 1 2",
            "x 1 2",
            "fffffffffffff000 1 2",
            "0 1 2 ",
        ] {
            assert!(!verifier.anchor(text), "{text}");
        }
        assert!(verifier.anchor("1000 1 2"));
    }
}
