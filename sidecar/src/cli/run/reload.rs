//! Reloads the certificates, identities and roles of a running node, and finds the changed settings that need a restart.

use anyhow::{Context, ensure};
use serde_json::Value as Json;
use tidings::config::Proxy;
use tidings_servers::Sidecar;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

use crate::settings::known::WITHOUT_DEFAULT;
use crate::settings::{NO_DATA_DIR, Settings, SettingsArgs};

/// The settings that a node reads only at its start. It has no debug output, because some are secret.
pub(super) struct FixedSettings(Json);

/// A handle that sends requests to the reloading task. The queue holds one request, and further
/// callers block until it has space.
#[derive(Clone)]
pub(super) struct Reloader(mpsc::Sender<oneshot::Sender<anyhow::Result<String>>>);

impl Reloader {
    /// Reloads for each SIGHUP and each request, one at a time, until the node stops.
    pub(super) fn start(
        sidecar: Sidecar,
        sources: impl Fn() -> SettingsArgs + Send + 'static,
        in_force: FixedSettings,
        mut hangups: Signal,
    ) -> Self {
        let (sender, mut requests) = mpsc::channel(1);
        let reloader = Self(sender);
        sidecar.node().clone().spawn(async move {
            loop {
                let asker = tokio::select! {
                    // Several signals at once may count as one.
                    _ = hangups.recv() => None,
                    Some(asker) = requests.recv() => Some(asker),
                };
                let args = sources();
                let report = reload(&sidecar, &args, &in_force).await;
                if let Some(asker) = asker {
                    let _ = asker.send(report);
                }
            }
        });
        reloader
    }

    /// Blocks until the node has reloaded, and returns a report for people.
    pub(super) fn reload(&self) -> anyhow::Result<String> {
        let (asker, report) = oneshot::channel();
        // If the task has ended, the sender is dropped, and the next line fails.
        let _ = self.0.blocking_send(asker);
        report.blocking_recv().context("the node is stopping")?
    }
}

async fn reload(
    sidecar: &Sidecar,
    args: &SettingsArgs,
    in_force: &FixedSettings,
) -> anyhow::Result<String> {
    let mut failures = sidecar.reload_certificates().await;
    let mut report = "The node has reloaded its certificates, identities and roles.\n".to_owned();
    let was_open = sidecar.identities().is_open();
    match reload_identities(sidecar, args).await {
        Ok(settings) => {
            let changed = in_force.differences(&settings);
            sidecar.note_reloaded_settings(Some(changed.clone()));
            if !changed.is_empty() {
                let settings = changed.join(", ");
                warn!(settings, "some changed settings need a restart");
                report += &format!("These changed settings need a restart: {settings}\n");
            }
            if !was_open && sidecar.identities().is_open() {
                warn!(
                    "reloaded identities and roles; that has removed all identities, so the node admits only its own user, root and the clients in `admit`"
                );
                report += "No identities are left, so the node admits only its own user, root and the clients in `admit`.\n";
            } else {
                info!("reloaded identities and roles");
            }
        }
        Err(error) => {
            error!("cannot reload identities and roles, the present ones stay in force: {error:#}");
            sidecar.note_reloaded_settings(None);
            failures.push(format!("{error:#}"));
        }
    }
    ensure!(
        failures.is_empty(),
        "the node keeps what it could not reload: {}",
        failures.join("; ")
    );
    Ok(report)
}

async fn reload_identities(sidecar: &Sidecar, args: &SettingsArgs) -> anyhow::Result<Settings> {
    let args = args.clone();
    let identities = sidecar.identities().clone();
    // The files may be on a slow disk, and ending many subscriptions takes time.
    let reloading = spawn_blocking(move || {
        let settings = args.load()?;
        let access = &settings.config.access;
        let keys = settings.config.keys.parse(access)?;
        // This comes first, so that a node that loses its identities admits nobody by an outdated list.
        identities.admit_also(&settings.config.admit);
        identities.replace(access, keys)?;
        Ok(settings)
    });
    reloading.await.context("the node is stopping")?
}

impl FixedSettings {
    pub(super) fn of(settings: &Settings) -> Self {
        let mut values = serde_json::to_value(&settings.config).unwrap_or_default();
        if settings.is_in_memory {
            values["data_dir"] = NO_DATA_DIR.into();
        }
        // A serialised proxy lacks its password.
        let proxy = settings.config.node.links.proxy.as_ref();
        values["links"]["proxy"] = proxy.map(Proxy::url_with_password).into();
        for reloaded in WITHOUT_DEFAULT.into_iter().chain(["admit"]) {
            values[reloaded] = Json::Null;
        }
        Self(values)
    }

    fn differences(&self, settings: &Settings) -> Vec<String> {
        let mut keys = Vec::new();
        collect_differences("", &self.0, &Self::of(settings).0, &mut keys);
        // A failed lookup of its name does not change the setting.
        keys.retain(|key| key != "advertise" || settings.unresolved.is_none());
        keys.sort();
        keys
    }
}

fn collect_differences(key: &str, old: &Json, new: &Json, keys: &mut Vec<String>) {
    let (Json::Object(old_table), Json::Object(new_table)) = (old, new) else {
        keys.extend((old != new).then(|| key.to_owned()));
        return;
    };
    let added = new_table
        .keys()
        .filter(|name| !old_table.contains_key(*name));
    for name in old_table.keys().chain(added) {
        let path = format!("{key}.{name}");
        collect_differences(path.trim_start_matches('.'), &old[name], &new[name], keys);
    }
}
