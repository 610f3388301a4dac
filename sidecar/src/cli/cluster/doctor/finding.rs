use std::fmt::Display;

use itertools::Itertools;

#[derive(Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) subject: &'static str,
    pub(super) fact: String,
    pub(super) remedy: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    Fine,
    /// The cluster works, but could work better.
    Advice,
    Problem,
}

pub(super) fn fine(subject: &'static str, fact: impl Into<String>) -> Finding {
    Finding {
        severity: Severity::Fine,
        subject,
        fact: fact.into(),
        remedy: None,
    }
}

impl Finding {
    pub(super) fn advise(self, remedy: impl Into<String>) -> Self {
        Self {
            severity: Severity::Advice,
            remedy: Some(remedy.into()),
            ..self
        }
    }

    pub(super) fn fail(self, remedy: impl Into<String>) -> Self {
        Self {
            severity: Severity::Problem,
            ..self.advise(remedy)
        }
    }
}

/// Names the first few items, and counts the others.
pub(super) fn list(items: impl IntoIterator<Item: Display>) -> String {
    let mut items = items.into_iter();
    let first = items.by_ref().take(NAMED_MAX).join(", ");
    match items.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

const NAMED_MAX: usize = 8;
