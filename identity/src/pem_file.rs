//! Reads PEM in the forms in which people save it.

use std::borrow::Cow;
use std::path::Path;
use std::{fs, io};

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls_pki_types::pem::{Error, PemObject};

use crate::signed_policy::SignedPolicyError;

/// Why a node cannot use a text or file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnusableFile {
    /// It is DER or PKCS #12.
    #[error(
        "is binary, not pem: convert it with `openssl x509 -inform der`, `openssl pkey -inform der` \
         or `openssl pkcs12 -nodes`"
    )]
    Binary,
    /// The private key needs a password.
    #[error("is encrypted: decrypt it with `openssl pkey`")]
    Encrypted,
    /// It should be a signed policy.
    #[error("cannot be used: {0}")]
    Policy(SignedPolicyError),
    /// There is no private key in it.
    #[error("contains no private key")]
    NoKey,
    /// Nodes cannot check signatures of this kind of key.
    #[error(
        "has a key that nodes do not support ({0}): use Ed25519, ECDSA with P-256 or P-384, or RSA \
         with 2048 to 8192 bits"
    )]
    Key(String),
    /// The node's certificate and its intermediates are too long for other nodes.
    #[error(
        "contains certificates of {bytes} bytes, but other nodes accept {bytes_max}: leave out \
         those that every node has in its ca.pem, or use ECDSA keys, which are shorter"
    )]
    TooLong {
        /// The length of the certificates.
        bytes: usize,
        /// The length allowed.
        bytes_max: usize,
    },
}

/// Why nothing was read from a text or file.
pub(crate) enum ReadError {
    /// It contains no certificate.
    Empty,
    Malformed(Error),
    Unusable(UnusableFile),
}

/// Returns all certificates, and fails if there are none.
pub(crate) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, ReadError> {
    let text = text(bytes)?;
    let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
    let certificates: Vec<_> = certificates
        .collect::<Result<_, _>>()
        .map_err(ReadError::Malformed)?;
    match certificates.is_empty() {
        true => Err(ReadError::Empty),
        false => Ok(certificates),
    }
}

pub(crate) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, ReadError> {
    let text = text(bytes)?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        // Both forms of an encrypted key contain this word.
        _ if text.contains("ENCRYPTED") => ReadError::Unusable(UnusableFile::Encrypted),
        Error::NoItemsFound => ReadError::Unusable(UnusableFile::NoKey),
        error => ReadError::Malformed(error),
    })
}

/// Returns the readable keys after the first one.
pub(crate) fn further_keys(bytes: &[u8]) -> Vec<PrivateKeyDer<'static>> {
    let text = text(bytes).unwrap_or_default();
    let keys = PrivateKeyDer::pem_slice_iter(text.as_bytes());
    keys.map_while(Result::ok).skip(1).collect()
}

/// Reads a PEM file as people save it, for example with a byte-order mark, indented, or as UTF-16.
/// Returns a text that any parser of PEM reads whole.
///
/// # Errors
/// When the file cannot be read.
pub fn read_pem(path: &Path) -> io::Result<String> {
    Ok(normalized(&String::from_utf8_lossy(&fs::read(path)?)))
}

/// Returns a PEM text whose markers all stand on a line of their own, as the parser requires.
///
/// They do not after a byte-order mark, with indentation, or if files without a last line break were
/// joined. The parser would skip these blocks without an error.
pub(crate) fn normalized(text: &str) -> String {
    // PEM is ASCII, so UTF-16 differs from it only by zero bytes.
    let text = match text.contains('\0') {
        true => Cow::from(text.replace('\0', "")),
        false => Cow::from(text),
    };
    let text = text.replace(BEGIN, &format!("\n{BEGIN}"));
    let blocks = &text[text.find(BEGIN).unwrap_or_default()..];
    blocks
        .lines()
        .flat_map(|line| [line.trim(), "\n"])
        .collect()
}

const BEGIN: &str = "-----BEGIN ";

fn text(bytes: &[u8]) -> Result<String, ReadError> {
    match bytes {
        // DER and PKCS #12 begin with a long sequence.
        [0x30, (0x80..), ..] => Err(ReadError::Unusable(UnusableFile::Binary)),
        _ => Ok(normalized(&String::from_utf8_lossy(bytes))),
    }
}
