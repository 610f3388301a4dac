//! What only peers of release 0.6 need. The next release deletes this file, and the code that uses it.

use quinn::ConnectionError;

/// The Hello of a peer has its limit for frames only from this protocol version on.
pub(crate) const LIMIT_VERSION: u16 = 14;

/// An earlier peer names its limit only when it closes a link because a frame has exceeded it.
pub(crate) fn frame_limit_in(reason: &ConnectionError) -> Option<usize> {
    let ConnectionError::ApplicationClosed(close) = reason else {
        return None;
    };
    let text = str::from_utf8(&close.reason)
        .ok()?
        .strip_prefix("frame of ")?;
    let (_, rest) = text.split_once(" bytes, the limit is ")?;
    rest.split_once(';')?.0.parse().ok()
}
