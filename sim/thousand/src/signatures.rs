//! Verifies each signature once for all nodes. Otherwise a million copies of the same few thousand
//! signatures would take most of a run.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

pub(crate) const ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[],
    mapping: &[(SignatureScheme::ED25519, &[&SharedEd25519])],
};

#[derive(Debug)]
struct SharedEd25519;

impl SignatureVerificationAlgorithm for SharedEd25519 {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        static VALID: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());
        static REAL: LazyLock<WebPkiSupportedAlgorithms> =
            LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);
        let whole = [signature, key, message].concat();
        if !VALID.lock().contains(&whole) {
            let mut all = REAL.all.iter();
            let real = all.find(|real| real.signature_alg_id() == alg_id::ED25519);
            real.ok_or(InvalidSignature)?
                .verify_signature(key, message, signature)?;
            VALID.lock().insert(whole);
        }
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ED25519
    }
}
