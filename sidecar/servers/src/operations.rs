//! The operations that have one request and one answer, each written once for all interfaces.
//!
//! An operation is a type whose fields are its arguments. The same file has its handler, its NATS
//! subject and its HTTP route. The gateway, HTTP and MCP only collect arguments and present answers and
//! errors. The OpenAPI document and the schemas of tools come from the types and their comments.
//!
//! Nothing here knows a connection or decides about rights, which the library's
//! [table](tidings::access::Operation) has. Messages, submissions, workers and everything that streams
//! are not operations of this kind.

pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod definition;
pub(crate) mod history;
pub mod jobs;
mod payload;
mod voters;

use std::sync::LazyLock;

use serde_json::Value;

use self::context::{Context, OperationError};
use self::definition::{Definition, Started};

pub(crate) static DEFINITIONS: LazyLock<Vec<Definition>> = LazyLock::new(|| {
    let all = [
        cluster::definitions(),
        history::definitions(),
        jobs::definitions(),
        voters::definitions(),
    ];
    all.into_iter().flatten().collect()
});

/// Starts the operation of a NATS subject, given without `$TIDINGS.`. Returns `None` if there is none.
pub(crate) fn start(
    subject: &str,
    payload: &[u8],
    context: Context,
) -> Option<Result<Started, OperationError>> {
    let (definition, read, in_subject) = DEFINITIONS.iter().find_map(|definition| {
        let (template, read) = definition.subject?;
        let in_subject = match template.trim_end_matches('}').split_once('{') {
            Some((prefix, name)) => Some((name, Value::from(subject.strip_prefix(prefix)?))),
            None if subject == template => None,
            None => return None,
        };
        Some((definition, read, in_subject))
    })?;
    Some(read(payload).and_then(|mut arguments| {
        if let Some((name, value)) = in_subject
            && arguments.insert(name.into(), value).is_some()
        {
            return Err(OperationError::invalid(format!(
                "{name}: give this only in the subject"
            )));
        }
        definition.start(arguments, context)
    }))
}
