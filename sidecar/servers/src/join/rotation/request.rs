//! A command's request to the issuer. It counts only while the command locks its file, so an interrupted
//! command has no effect at some later start of the node.

use std::fs::{File, TryLockError};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::tls::files::{self, FileError, PUBLIC};

/// A request about the [`Rotation`](super::Rotation).
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RotationRequest {
    /// The rotation repeats this number once the issuer has acted on the request.
    pub id: u64,
    /// The step to take.
    pub step: Step,
}

/// The step that a [`RotationRequest`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    /// Begin a rotation, unless the issuer has doubts.
    Begin,
    /// Begin a rotation despite doubts.
    BeginConfirmed,
    /// Only report on the rotation that is under way.
    Report,
    /// Retire the old authority without the nodes that cannot move now.
    Finish,
}

impl RotationRequest {
    /// Leaves a request in the issuer's directory, until the returned file is dropped.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn make(dir: &Path, step: Step) -> Result<(Self, File), FileError> {
        let request = Self {
            id: rand::random(),
            step,
        };
        let json = serde_json::to_vec(&request).expect("a number and a name always serialise");
        files::write(dir, &[(FILE, &json, PUBLIC)], true)?;
        Ok((request, files::lock(&dir.join(FILE))?))
    }

    /// Returns the request of a command that is still running.
    pub fn read(dir: &Path) -> Option<Self> {
        let file = File::open(dir.join(FILE)).ok()?;
        let is_held = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        is_held.then(|| serde_json::from_reader(file).ok())?
    }
}

const FILE: &str = ".rotation-request";
