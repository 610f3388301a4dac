use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use data_encoding::BASE32_NOPAD;

/// The public key of a NATS user. Its text form is base
/// 32 of a prefix byte, an Ed25519 key and a checksum.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[debug("UserKey")]
pub(super) struct UserKey([u8; 32]);

/// The text is not the public key of a NATS user.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not the public key of a user, which has 56 letters and digits and begins with U")]
pub struct UserKeyError;

impl UserKey {
    pub(super) fn parse(text: &str) -> Result<Self, UserKeyError> {
        let bytes = BASE32_NOPAD.decode(text.as_bytes());
        let bytes: [u8; 35] = bytes
            .ok()
            .and_then(|bytes| bytes.try_into().ok())
            .ok_or(UserKeyError)?;
        let [USER, key @ .., low, high] = bytes else {
            return Err(UserKeyError);
        };
        let is_intact = crc16(&bytes[..33]).to_le_bytes() == [low, high];
        is_intact.then_some(Self(key)).ok_or(UserKeyError)
    }

    /// Verifies a signature of this text. The signature may be in either form of base 64.
    pub(super) fn has_signed(&self, text: &str, signature: &str) -> bool {
        let decoded = URL_SAFE_NO_PAD.decode(signature);
        let Ok(signature) = decoded.or_else(|_| STANDARD.decode(signature)) else {
            return false;
        };
        let key = UnparsedPublicKey::new(&ED25519, self.0);
        key.verify(text.as_bytes(), &signature).is_ok()
    }
}

/// CRC-16/XMODEM.
fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |sum, byte| {
        (0..8).fold(sum ^ u16::from(*byte) << 8, |sum, _| {
            let carried = sum & 0x8000 != 0;
            sum << 1 ^ if carried { 0x1021 } else { 0 }
        })
    })
}

/// The prefix byte of user keys. It makes U the first letter.
const USER: u8 = 20 << 3;

#[cfg(test)]
mod tests {
    use super::*;

    /// From the test data of NATS.
    const KEY: &str = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4";

    #[test]
    fn a_key_is_read_as_nats_writes_it() {
        assert!(UserKey::parse(KEY).is_ok());
        let mistaken = KEY.replace("CNF4", "CNF5");
        let account = nkeys::KeyPair::new_account().public_key();
        for wrong in ["", "U", "u123", &KEY[..55], &mistaken, &account] {
            assert_eq!(UserKey::parse(wrong), Err(UserKeyError), "{wrong}");
        }
    }

    #[test]
    fn signature_needs_the_private_key() {
        let pair = nkeys::KeyPair::new_user();
        let key = UserKey::parse(&pair.public_key()).unwrap();
        let signature = pair.sign(b"nonce").unwrap();
        for written in [
            URL_SAFE_NO_PAD.encode(&signature),
            STANDARD.encode(&signature),
        ] {
            assert!(key.has_signed("nonce", &written));
            assert!(!key.has_signed("another", &written));
        }
        let other = nkeys::KeyPair::new_user().sign(b"nonce").unwrap();
        assert!(!key.has_signed("nonce", &URL_SAFE_NO_PAD.encode(other)));
        assert!(!key.has_signed("nonce", "") && !key.has_signed("nonce", "?"));
    }
}
