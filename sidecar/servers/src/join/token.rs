use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::BASE32_NOPAD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};
use tidings::identity::Authorities;

use super::hex::Hex;
use crate::address::unquoted;

/// Lets a node join: the fingerprint of the cluster's authority, and a secret that the issuer knows.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("Token(…)")]
pub struct Token {
    pub(super) authority: Fingerprint,
    pub(super) secret: Secret,
}

/// The beginning of the SHA-256 hash of an authority's certificate.
pub(super) type Fingerprint = [u8; 20];
pub(super) type Secret = Hex<16>;

/// Why a text is not a token. The message never repeats the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// The text is something else.
    #[error("a token begins with `{PREFIX}`; `tidings token` on the first node prints one")]
    Kind,
    /// The checksum does not match.
    #[error("the token is mistyped or cut off; copy it again")]
    Mistyped,
}

impl Token {
    /// Creates a token with a random secret for the first authority in this PEM text.
    pub(super) fn create(ca_pem: &str) -> Result<Self, pem::Error> {
        let certificate = CertificateDer::from_pem_slice(ca_pem.as_bytes())?;
        Ok(Self {
            authority: fingerprint(&certificate),
            secret: Hex(rand::random()),
        })
    }

    /// Returns whether the token belongs to one of the authorities in this PEM text, or to a former one.
    pub fn is_of(&self, ca_pem: &[u8]) -> bool {
        let authorities = Authorities::parse(ca_pem);
        let mut certificates = authorities.certificates();
        certificates.any(|certificate| fingerprint(certificate) == self.authority)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&self.authority[..], &self.secret.0].concat();
        bytes.extend(checksum(&bytes));
        write!(f, "{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_lowercase())
    }
}

impl FromStr for Token {
    type Err = TokenError;

    /// Ignores quotes, case, and the line breaks that a narrow terminal adds.
    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = unquoted(text.trim_start_matches('\u{feff}'));
        let text = text.replace(char::is_whitespace, "").to_ascii_lowercase();
        let text = text.strip_prefix(PREFIX).ok_or(TokenError::Kind)?;
        let parse = || {
            let bytes = BASE32_NOPAD.decode(text.to_ascii_uppercase().as_bytes());
            let bytes = bytes.ok()?;
            let (body, sum) = bytes.split_last_chunk()?;
            let (authority, secret) = body.split_first_chunk()?;
            (checksum(body) == *sum).then_some(Self {
                authority: *authority,
                secret: Hex(secret.try_into().ok()?),
            })
        };
        parse().ok_or(TokenError::Mistyped)
    }
}

pub(super) fn fingerprint(certificate: &[u8]) -> Fingerprint {
    sha256(certificate)
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    sha256(bytes)
}

/// Returns the first bytes of the hash, up to all 32.
pub(super) fn sha256<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let hash = digest(&SHA256, bytes);
    std::array::from_fn(|index| hash.as_ref()[index])
}

const PREFIX: &str = "join1_";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tokens() -> impl Strategy<Value = Token> {
        any::<(Fingerprint, [u8; 16])>().prop_map(|(authority, secret)| Token {
            authority,
            secret: Hex(secret),
        })
    }

    proptest! {
        #[test]
        fn a_token_is_read_as_people_paste_it(token in tokens(), at in 0..70_usize) {
            let mut text = token.to_string().to_uppercase();
            text.insert_str(at, "\r\n ");
            prop_assert_eq!(format!("\u{feff}'{text}' \n").parse(), Ok(token));
        }

        #[test]
        fn a_mistyped_token_is_noticed(token in tokens(), at in 6..70_usize, typo in "[a-z0-9é]?") {
            let mut text = token.to_string();
            text.replace_range(at..=at, &typo);
            if text != token.to_string() {
                prop_assert_eq!(text.parse::<Token>(), Err(TokenError::Mistyped));
            }
        }

        #[test]
        fn other_texts_are_no_tokens(text in "(join1_)?([a-z2-7]{0,80}|\\PC*)") {
            prop_assert!(text.parse::<Token>().is_err());
        }
    }
}
