//! Names of earlier releases, which keep working.

pub use crate::{
    LearnOutcome as Learnt, VerifiedCertificate as Certified, impl_text_newtype as text_like,
};
