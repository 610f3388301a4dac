//! What only peers of release 0.6 need. The next release deletes this file, and the code that uses it.

/// Such a peer requires this field in a request for revocations. If it is empty, the peer answers with its whole list.
pub(crate) type EmptyDigest = Vec<u8>;

/// Such a peer sends no digests in that request. It gets all revocations of users, and none of logins.
pub(crate) type UnlessOlder<Digests> = Option<Digests>;

/// The revocation of a login travels under a key that such a peer does not understand, because it would revoke the whole user.
pub(crate) type TokenOfLogin = String;
