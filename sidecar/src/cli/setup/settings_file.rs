//! Writes and amends the settings of a place.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, lchown};

use anyhow::{Context, bail};
use tidings::Identity;
use tidings::config::check_data_dir;
use tidings::errors::DataDirError;
use tidings::gateway::replace_file;
use tidings_servers::tls::files::{self, PRIVATE, PUBLIC};
use toml::de::DeTable;

use super::moving;
use super::place::{Place, create_dir};
use crate::cli::node_files::INCARNATION;
use crate::settings::SETTINGS;
use crate::settings::file::read_text;

/// Writes the settings with these values, unless a settings file exists.
pub(super) fn write(place: &Place, mut values: toml::Table) -> anyhow::Result<()> {
    if place.settings.exists() {
        return Ok(());
    }
    for (key, dir) in [
        ("tls_dir", &place.tls),
        ("data_dir", &place.dir.join("data")),
    ] {
        let dir = dir.to_str().context("the directory's name is not UTF-8")?;
        values.insert(key.into(), dir.into());
    }
    let text = format!("# `tidings config example` describes all settings.\n{values}");
    let dir = place.settings.parent().unwrap_or(&place.dir);
    // The service reads the settings, whatever the umask of root.
    create_dir(dir, 0o755).with_context(|| format!("cannot create {}", dir.display()))?;
    let proxy = values
        .get("links")
        .and_then(|links| links.get("proxy")?.as_str());
    let has_password = proxy.is_some_and(|proxy| proxy.contains('@'));
    let mode = if has_password { PRIVATE } else { PUBLIC };
    files::write(dir, &[(SETTINGS, text.as_bytes(), mode)], false)?;
    if let Some((_, group)) = place.service.filter(|_| has_password) {
        lchown(&place.settings, None, Some(group))?;
        return Ok(fs::set_permissions(
            &place.settings,
            Permissions::from_mode(0o640),
        )?);
    }
    Ok(fs::set_permissions(
        &place.settings,
        Permissions::from_mode(mode),
    )?)
}

/// Sets a value at the top level of the settings. The file keeps its comments, owner and mode.
pub(super) fn change(place: &Place, key: &str, value: &toml::Value) -> anyhow::Result<()> {
    let change = || {
        let path = fs::canonicalize(&place.settings)?;
        let mut text = read_text(&path)?;
        set(&mut text, key, value)?;
        let changed = path.with_file_name(".tidings.toml.changed");
        replace_file(&changed, text.as_bytes(), PRIVATE)?;
        moving::copy_access(&path, &changed)?;
        anyhow::Ok(fs::rename(changed, path)?)
    };
    change().with_context(|| {
        format!(
            "cannot set `{key} = {value}` in {}",
            place.settings.display()
        )
    })
}

/// Sets a value at the top level of a text of settings.
pub(crate) fn set(text: &mut String, key: &str, value: &toml::Value) -> anyhow::Result<()> {
    let span = DeTable::parse(text)?
        .get_ref()
        .get(key)
        .map(toml::Spanned::span);
    match span {
        Some(span) => text.replace_range(span, &value.to_string()),
        None => text.insert_str(0, &format!("{key} = {value}\n")),
    }
    Ok(())
}

/// Fails if the data belongs to another cluster. Adds the directory to settings that lack it,
/// because only `tidings start` would find the stored jobs then.
pub(super) fn adopt_data(place: &Place, identity: &Identity) -> anyhow::Result<()> {
    place.check_outside_data(identity)?;
    let data = place.data_dir();
    if let Err(DataDirError::OtherCluster { .. }) = check_data_dir(&data, identity) {
        bail!(
            "{} has the data of another cluster; run `{}`, and then this command again",
            data.display(),
            place.command("leave")
        );
    }
    if place.setting("data_dir").is_none() && data.join(INCARNATION).exists() {
        change(place, "data_dir", &data.to_string_lossy().as_ref().into())?;
    }
    Ok(())
}
