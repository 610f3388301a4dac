use derive_more::Display;
use serde::Deserialize;
use serde_with::SerializeDisplay;

/// A file's permissions, written as for `chmod`: `0600`
/// or `660`, three octal digits after an optional `0`.
#[derive(
    derive_more::Debug, Clone, Copy, PartialEq, Eq, Display, SerializeDisplay, Deserialize,
)]
#[display("{_0:04o}")]
#[debug("{self}")]
#[serde(try_from = "String")]
pub struct FileMode(u32);

impl FileMode {
    /// Read and write for the owner only.
    pub const OWNER: Self = Self(0o600);

    /// The mode as a number, for system calls.
    pub fn bits(self) -> u32 {
        self.0
    }
}

impl TryFrom<String> for FileMode {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let digits = text.trim_prefix('0');
        let is_octal = digits.bytes().all(|digit| matches!(digit, b'0'..=b'7'));
        match u32::from_str_radix(digits, 8) {
            Ok(bits) if digits.len() == 3 && is_octal => Ok(Self(bits)),
            _ => Err(format!(
                "{text:?} is not a file mode such as \"0600\" or \"0660\""
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_mode_is_parsed_as_by_chmod() {
        let mode = |text: &str| FileMode::try_from(text.to_owned());
        assert_eq!(mode("0660").map(FileMode::bits), Ok(0o660));
        assert_eq!(mode("600"), Ok(FileMode::OWNER));
        for wrong in ["", "0", "0888", "66", "06600", "+660", "rw-", "0o660"] {
            assert!(mode(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_mode_is_written_as_it_is_read() {
        let text = FileMode(0o660).to_string();
        assert_eq!(text, "0660");
        assert_eq!(FileMode::try_from(text), Ok(FileMode(0o660)));
    }
}
