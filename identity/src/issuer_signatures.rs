//! Remembers the signatures on certificates that the process has verified.
//!
//! A node sees the certificate of a peer in gossip, and again in each handshake. The issuer's signature
//! is the costly part of the check, and the only part whose result never changes. So it is the only part
//! that is remembered: dates, names, authorities and revocations are checked every time.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use aws_lc_rs::digest::{Context, SHA256};
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

/// Returns aws-lc's cryptography for rustls, except that it verifies each signature on a certificate only
/// once. The signatures of handshakes are always verified.
pub fn crypto_provider() -> CryptoProvider {
    // rustls takes only static references to algorithms.
    static ALGORITHMS: LazyLock<Vec<Remembering>> = LazyLock::new(|| {
        let all = default_provider().signature_verification_algorithms.all;
        all.iter().copied().map(Remembering::new).collect()
    });
    static REFERENCES: LazyLock<Vec<Algorithm>> =
        LazyLock::new(|| ALGORITHMS.iter().map(|one| one as Algorithm).collect());

    let mut provider = default_provider();
    provider.signature_verification_algorithms.all = &REFERENCES;
    provider
}

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// An algorithm that remembers the valid signatures it has seen.
#[derive(Debug)]
struct Remembering {
    algorithm: Algorithm,
    /// The hashes of key, message and signature. All are forgotten when there are [`VALID_MAX`].
    valid: Mutex<BTreeSet<Vec<u8>>>,
}

impl Remembering {
    fn new(algorithm: Algorithm) -> Self {
        Self {
            algorithm,
            valid: Mutex::default(),
        }
    }
}

impl SignatureVerificationAlgorithm for Remembering {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = hash([key, message, signature]);
        if self.valid.lock().contains(&hash) {
            return Ok(());
        }
        self.algorithm.verify_signature(key, message, signature)?;
        let mut valid = self.valid.lock();
        if valid.len() >= VALID_MAX {
            valid.clear();
        }
        valid.insert(hash);
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// Includes the length of each part, so that moving bytes from one part to the next changes the hash.
fn hash(parts: [&[u8]; 3]) -> Vec<u8> {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&part.len().to_le_bytes());
        hash.update(part);
    }
    hash.finish().as_ref().to_vec()
}

/// More than the certificates of the largest cluster, with its intermediates and a renewal.
const VALID_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use rustls::pki_types::alg_id::ED25519;

    use super::*;

    /// Accepts a signature that equals the key, and counts its calls.
    #[derive(Debug, Default)]
    struct Counting(AtomicUsize);

    impl SignatureVerificationAlgorithm for Counting {
        fn verify_signature(
            &self,
            key: &[u8],
            _message: &[u8],
            signature: &[u8],
        ) -> Result<(), InvalidSignature> {
            self.0.fetch_add(1, Relaxed);
            (key == signature).ok_or(InvalidSignature)
        }

        fn public_key_alg_id(&self) -> AlgorithmIdentifier {
            ED25519
        }

        fn signature_alg_id(&self) -> AlgorithmIdentifier {
            ED25519
        }
    }

    #[test]
    fn only_the_same_valid_signature_is_not_verified_again() {
        let counting: &Counting = Box::leak(Box::default());
        let remembering = Remembering::new(counting);
        for (key, message, signature, is_valid, calls) in [
            ("key", "text", "key", true, 1),
            ("key", "text", "key", true, 1),
            ("key", "other text", "key", true, 2),
            ("other key", "text", "key", false, 3),
            ("key", "text", "forged", false, 4),
            ("key", "text", "forged", false, 5),
            ("keyt", "ext", "key", false, 6),
        ] {
            let [key, message, signature] = [key, message, signature].map(str::as_bytes);
            let verified = remembering.verify_signature(key, message, signature);
            assert_eq!(verified.is_ok(), is_valid);
            assert_eq!(counting.0.load(Relaxed), calls);
        }
    }

    #[test]
    fn remembered_signatures_are_bounded() {
        let remembering = Remembering::new(Box::leak(Box::<Counting>::default()));
        for number in 0..=VALID_MAX {
            let verified = remembering.verify_signature(b"key", &number.to_le_bytes(), b"key");
            assert!(verified.is_ok());
        }
        assert!(remembering.valid.lock().len() <= VALID_MAX);
    }
}
