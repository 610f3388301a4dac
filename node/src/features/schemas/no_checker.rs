//! Takes the place of `checker.rs` in a build without the feature `schemas`.
//!
//! No schema compiles, so the node refuses the messages that it cannot check, instead of letting them pass.

use tidings_membership::Schema;

use crate::features::broadcast_error::BroadcastError;

#[derive(Debug)]
pub(crate) enum Checker {}

pub(crate) fn compile(_: &Schema) -> Result<Checker, String> {
    Err("this node was built without the Cargo feature `schemas`".to_owned())
}

pub(super) fn check(checker: &Checker, _: &[u8]) -> Result<(), BroadcastError> {
    match *checker {}
}
