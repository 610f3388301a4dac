//! A private node is an ordinary one whose settings have a single identity. So it stays private,
//! whichever program starts it next.

use std::fs;

use anyhow::{Context, ensure};
use rustix::process::geteuid;
use serde_json::json;
use tidings_servers::auth::hash_token;
use tidings_servers::tls::files::{self, PRIVATE};

use super::node::{LocalNode, settings_file};
use crate::cli::setup::place::Place;
use crate::settings::SETTINGS;
use crate::settings::file::{read_text, read_toml};

/// Returns a port that differs between users, and that systems do not give to outgoing connections.
pub(super) fn port() -> u32 {
    14_222 + geteuid().as_raw() % 10_000
}

/// Writes a token and the settings that require it, unless they exist. The caller has the node's lock.
pub(super) fn set_up(node: &LocalNode) -> anyhow::Result<()> {
    let dir = &node.place.dir;
    if let Some(settings) = settings_file(&node.place)? {
        ensure!(
            dir.join(TOKEN).exists(),
            "--private cannot change the settings in {}; add [[identities]] there instead",
            settings.display()
        );
        return Ok(());
    }
    let token = format!("{:032x}", rand::random::<u128>());
    let settings = format!(
        "# `tidings config example` describes all settings.\n\n\
         [[identities]]\nname = \"owner\"\nrole = \"owner\"\ntoken = \"{}\"\n\n{ROLE}{RIGHTS}",
        hash_token(&token)
    );
    let contents = [
        (TOKEN, token.as_bytes(), PRIVATE),
        (SETTINGS, settings.as_bytes(), PRIVATE),
    ];
    Ok(files::write(dir, &contents, true)?)
}

/// Grants the owner its rights, in settings that were written when an empty role still allowed every topic.
pub(super) fn upgrade(node: &LocalNode) -> anyhow::Result<()> {
    let Place { dir, settings, .. } = &node.place;
    let is_empty = |values: serde_json::Value| values["roles"]["owner"] == json!({});
    if dir.join(TOKEN).exists() && read_toml(settings).is_ok_and(is_empty) {
        let text = read_text(settings)?.replacen(ROLE, &[ROLE, RIGHTS].concat(), 1);
        files::write(dir, &[(SETTINGS, text.as_bytes(), PRIVATE)], true)?;
    }
    Ok(())
}

/// Returns the node's address with its token.
pub(super) fn url(node: &LocalNode) -> anyhow::Result<String> {
    let token = fs::read_to_string(node.place.dir.join(TOKEN));
    let token = token.context("the node has identities of its own, and no token of --private")?;
    Ok(format!("nats://{}@{}", token.trim(), node.client))
}

const TOKEN: &str = "token";
const ROLE: &str = "[roles.owner]";
const RIGHTS: &str = r#"
publish = [">"]
subscribe = [">"]
work = [">"]
view = "everything"
operate = true
history = true
describe = true
"#;
