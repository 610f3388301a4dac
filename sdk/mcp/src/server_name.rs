use std::sync::Arc;

use tidings_identity::impl_text_newtype;

/// The longest name of an MCP server, in bytes.
pub const SERVER_NAME_BYTES_MAX: usize = 64;

/// The name of an MCP server in topics. All its replicas share it, and no other server in the
/// cluster may have it.
///
/// It is one token of a topic: 1 to 64 of the characters `A`–`Z`, `a`–`z`, `0`–`9`, `-` and
/// `_`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerName(Arc<str>);

/// A text is not the name of an MCP server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServerNameError {
    /// The text is empty or too long. Contains its length in bytes.
    #[error("the name of an MCP server has 1 to {SERVER_NAME_BYTES_MAX} bytes, this one has {0}")]
    Length(usize),
    /// The text has a character that is not allowed in names.
    #[error("the name of an MCP server can only have letters, digits, `-` and `_`, not {0:?}")]
    Character(char),
}

impl ServerName {
    /// Parses the name of a server.
    ///
    /// # Errors
    /// When the text is empty, too long, or has a character that is not allowed.
    pub fn parse(name: &str) -> Result<Self, ServerNameError> {
        if name.is_empty() || name.len() > SERVER_NAME_BYTES_MAX {
            return Err(ServerNameError::Length(name.len()));
        }
        let is_in_names = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        match name.chars().find(|c| !is_in_names(c)) {
            Some(c) => Err(ServerNameError::Character(c)),
            None => Ok(Self(name.into())),
        }
    }
}

impl_text_newtype!(ServerName, ServerNameError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_token_of_letters_digits_and_dashes() {
        assert_eq!(
            ServerName::parse("weather-2_b").unwrap().as_str(),
            "weather-2_b"
        );
        let long = "w".repeat(SERVER_NAME_BYTES_MAX);
        assert!(ServerName::parse(&long).is_ok());
        let lengths = ["".to_owned(), long + "w"];
        for name in lengths {
            let error = ServerName::parse(&name);
            assert_eq!(error, Err(ServerNameError::Length(name.len())));
        }
        for (name, c) in [
            ("a.b", '.'),
            ("a:b", ':'),
            ("a b", ' '),
            ("*", '*'),
            (">", '>'),
            ("é", 'é'),
        ] {
            assert_eq!(ServerName::parse(name), Err(ServerNameError::Character(c)));
        }
    }
}
