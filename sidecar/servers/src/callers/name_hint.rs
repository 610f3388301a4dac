//! Explains a common cause of denials: a topic that has a user's name without its encoding.

use tidings::access::Access;

/// Returns a text to append to a denial, if the caller is a user whose name is different in topics.
pub(crate) fn name_hint(access: &Access) -> Option<String> {
    let in_topics = access.user()?.encoded_name();
    let in_urls = in_topics.replace('%', "%25");
    (in_urls != in_topics)
        .then(|| format!("; this user's name is {in_topics} in topics, and {in_urls} in URLs"))
}
