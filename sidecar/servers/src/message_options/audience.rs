use std::str::FromStr;

use tidings::{Audience, Headers, MemberId, NodeId};

/// Why the given values name no valid audience.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AudienceError {
    #[error("the reach must be `local` or `everywhere`, not {0:?}")]
    Unknown(String),
    #[error("{0:?} is not a valid node name")]
    Node(String),
    #[error("{0:?} is not a valid member id")]
    Member(String),
    #[error("the header {0} is not text")]
    NotText(&'static str),
    #[error("set only one of the message's reach, its node and its member")]
    Several,
}

/// The headers with `local` or `everywhere`, with the name of a node, and with the id of a member.
const HEADERS: [&str; 3] = ["Tidings-Reach", "Tidings-Node", "Tidings-Member"];

/// Reads the audience from a message's headers. Subscribers receive these headers like any other.
pub(crate) fn from_headers(headers: &Headers) -> Result<Audience, AudienceError> {
    if !headers.may_concern_node() {
        return Ok(Audience::Everyone);
    }
    let mut said = [None; 3];
    // One pass over all headers, because there may be many. The first header of a name counts.
    for (name, value) in headers.pairs() {
        let is_it = |ours: &&str| name.eq_ignore_ascii_case(ours.as_bytes());
        if let Some(at) = HEADERS.iter().position(is_it) {
            let text = || str::from_utf8(value).map_err(|_| AudienceError::NotText(HEADERS[at]));
            said[at] = Some(said[at].map_or_else(text, Ok)?);
        }
    }
    let [reach, node, member] = said;
    from_parts(reach, node, member)
}

/// Reads the audience from the values of the three headers. At most one may be present.
pub(crate) fn from_parts(
    reach: Option<&str>,
    node: Option<&str>,
    member: Option<&str>,
) -> Result<Audience, AudienceError> {
    match (reach, node, member) {
        (None, None, Some(id)) => match MemberId::from_str(id) {
            Ok(member) => Ok(Audience::Member(member)),
            Err(_) => Err(AudienceError::Member(id.to_owned())),
        },
        (None, Some(name), None) => match NodeId::from_str(name) {
            Ok(node) => Ok(Audience::Node(node)),
            Err(_) => Err(AudienceError::Node(name.to_owned())),
        },
        (Some("local"), None, None) => Ok(Audience::ThisNode),
        (None | Some("everywhere"), None, None) => Ok(Audience::Everyone),
        (Some(other), None, None) => Err(AudienceError::Unknown(other.to_owned())),
        _ => Err(AudienceError::Several),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn headers_say_who_gets_a_message_or_are_refused() {
        let of_block = |block: String| from_headers(&Headers::from_block(block.into()));
        let reach = |lines: &str| of_block(format!("NATS/1.0\r\n{lines}\r\n"));
        let node = Audience::Node("n2".parse().unwrap());
        assert_eq!(from_headers(&Headers::default()), Ok(Audience::Everyone));
        assert_eq!(reach(""), Ok(Audience::Everyone));
        let garbage = "NATS/1.0\n\r:tidings-reach local\n\n".to_owned();
        assert_eq!(of_block(garbage), Ok(Audience::Everyone));
        let not_text = Headers::from_block(Bytes::from_static(b"\nTidings-Node: \xff"));
        let not_text = from_headers(&not_text);
        assert_eq!(not_text, Err(AudienceError::NotText("Tidings-Node")));
        let twice = "Tidings-Node: n2\r\nTidings-Node: n3\r\n";
        assert_eq!(reach(twice), Ok(node.clone()));
        assert_eq!(reach("Trace: 1\r\n"), Ok(Audience::Everyone));
        assert_eq!(
            reach("Tidings-Reach: everywhere\r\n"),
            Ok(Audience::Everyone)
        );
        assert_eq!(reach("tidings-reach: local\r\n"), Ok(Audience::ThisNode));
        assert_eq!(reach("Tidings-Node: n2\r\n"), Ok(node));
        let unknown = Err(AudienceError::Unknown("all".into()));
        assert_eq!(reach("Tidings-Reach: all\r\n"), unknown);
        assert_eq!(
            reach("Tidings-Node: n 2\r\n"),
            Err(AudienceError::Node("n 2".into()))
        );
        let both = "Tidings-Reach: local\r\nTidings-Node: n2\r\n";
        assert_eq!(reach(both), Err(AudienceError::Several));
        let member = "01b8dac5-b60c-7410-9636-cbfd696b393a";
        let of = |id: &str| from_parts(None, None, Some(id));
        assert_eq!(of(member), Ok(Audience::Member(member.parse().unwrap())));
        assert_eq!(of("me"), Err(AudienceError::Member("me".into())));
        let several = from_parts(None, Some("n2"), Some(member));
        assert_eq!(several, Err(AudienceError::Several));
    }
}
