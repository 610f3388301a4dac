/// Why a token is refused, or no longer counts. No text quotes the token, so all are safe to log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("the token is not a well-formed JWT")]
    Malformed,
    #[error("the token is longer than 8 KiB")]
    TooLong,
    #[error("the token is not signed")]
    Unsigned,
    #[error("the token needs a JWT extension (`crit`) that this node does not support")]
    Extension,
    #[error("no key of this node accepts the algorithm of the token")]
    Algorithm,
    #[error("the signature of the token is wrong: it was altered, or signed with an unknown key")]
    Signature,
    #[error("the token is signed with a key that is not in the key set of its issuer")]
    UnknownKey,
    #[error("the token is for another purpose than a login, such as a logout")]
    OtherPurpose,
    #[error("the `iss` of the token does not match the `issuer` of its key")]
    Issuer,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet; check its `nbf` and the clocks")]
    NotYetValid,
    #[error("the `aud` of the token does not match the `audience` of its key")]
    Audience,
    #[error("the token needs {0}")]
    Claim(&'static str),
    #[error("the key of the token may not grant this role")]
    Role,
    #[error("the key of the token has been removed")]
    KeyRemoved,
    #[error("the token has been revoked")]
    Revoked,
    #[error(
        "tokens of the user have been revoked, and this one has no `iat` to show that it is newer"
    )]
    RevokedWithoutIssueTime,
    #[error("this node has no room for further revocations until some have expired")]
    TooManyRevocations,
    #[error("a configured identity has the same name as the user of the token")]
    NameTaken,
    #[error("a pattern is too long once the name of the user replaces its placeholder")]
    PatternTooLong,
    #[error("the token is for another user than this connection")]
    OtherUser,
    #[error("the role of the token has another scope than this connection")]
    OtherScope,
}
