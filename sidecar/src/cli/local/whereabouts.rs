//! Tells users where their stored jobs are, because `XDG_STATE_HOME` can give a node several directories.

use std::path::{Path, PathBuf};

use tidings::jobs::count_unfinished;

use super::node::{LocalNode, config_in};
use crate::cli::output;
use crate::cli::run::background::Background;
use crate::cli::setup::place::{Place, is_same_path, shell_word};
use crate::cli::state_dir::StateDir;

/// Something that users may not expect of a node's directory.
pub(crate) struct Note {
    pub(crate) fact: String,
    pub(crate) remedy: String,
}

/// Prints the [`notes`].
pub(super) fn print(node: &LocalNode, is_running: bool) {
    for Note { fact, remedy } in notes(node, is_running) {
        output::write_stderr(format_args!("note: {fact} {remedy}"));
    }
}

/// Says if the node's directory is not the one that the environment names, and if another one has jobs.
pub(crate) fn notes(node: &LocalNode, is_running: bool) -> Vec<Note> {
    let candidates = candidates(node).unwrap_or_default();
    let mut dirs = candidates.iter().map(|(_, dir)| dir);
    let used = dirs.find(|dir| match is_running {
        // A caller with another environment may have started the node.
        true => Background::in_dir(dir)
            .running()
            .is_some_and(|(_, listeners)| listeners.serve(node.client)),
        false => is_same_path(dir, &node.place.dir),
    });
    let (Some(used), Some((_, named))) = (used, candidates.first()) else {
        return Vec::new();
    };
    let mut notes = Vec::new();
    if used != named {
        notes.push(Note {
            fact: format!(
                "The node uses {}, as it last did at this address, and not {}, which the environment names.",
                used.display(),
                named.display()
            ),
            remedy: "To choose a directory, start the node with --dir.".into(),
        });
    }
    for (state, dir) in candidates.iter().filter(|(_, dir)| dir != used) {
        let jobs = match count_unfinished(&data_dir(dir)) {
            None | Some(0) => continue,
            _ if is_same_path(&data_dir(dir), &data_dir(used)) => continue,
            Some(1) => "1 unfinished job".to_owned(),
            Some(count) => format!("{count} unfinished jobs"),
        };
        notes.push(Note {
            fact: format!("{} has {jobs} that this node does not see.", dir.display()),
            remedy: format!(
                "To go back there, stop the node, and start it once with `XDG_STATE_HOME={}`.",
                shell_word(state.path.parent().unwrap_or(&state.path))
            ),
        });
    }
    notes
}

/// Returns the user's directories, each with the node's directory in it, beginning with the one of the
/// environment. Returns none for `--dir` and for the service.
fn candidates(node: &LocalNode) -> Option<Vec<(StateDir, PathBuf)>> {
    let (chosen, address) = node.state.as_ref()?;
    let subdirectory = node.place.dir.strip_prefix(&chosen.path).ok()?;
    let home = StateDir::in_home();
    let last = home.as_ref().and_then(|home| home.linked(*address));
    let mut candidates: Vec<(StateDir, PathBuf)> = Vec::new();
    for state in [StateDir::of_environment().ok(), home, last]
        .into_iter()
        .flatten()
    {
        let dir: PathBuf = state.path.iter().chain(subdirectory).collect();
        if !candidates
            .iter()
            .any(|(_, known)| is_same_path(known, &dir))
        {
            candidates.push((state, dir));
        }
    }
    Some(candidates)
}

fn data_dir(dir: &Path) -> PathBuf {
    let config = Place::find(Some(dir)).and_then(|place| config_in(&place));
    let configured = config.ok().and_then(|config| config.node.data_dir);
    dir.join(configured.unwrap_or_else(|| "data".into()))
}
