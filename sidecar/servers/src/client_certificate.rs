//! Looks after the certificate that a sidecar shows to its clients: reloads it when its files change, and
//! logs its expiry.

use std::time::Duration;

use tidings::Node;
use tidings::config::{Net, SystemNet};
use tidings::identity::{ExpiryReports, ExpiryStage};
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::gateway::{Gateway, TlsConfig, TlsError};
use crate::log::with_cause;
use crate::reloads::{Reloads, Source};
use crate::tls::file_watch::FileWatch;

/// Begins to watch the files, which the gateway must not have loaded yet.
pub(crate) async fn files(config: &TlsConfig) -> FileWatch {
    let TlsConfig { cert, key, ca, .. } = config.clone();
    FileWatch::start([cert, key, ca].into_iter().flatten()).await
}

pub(crate) fn watch(node: &Node, gateway: &Gateway, mut files: FileWatch, reloads: Reloads) {
    let reloading = gateway.clone();
    node.spawn(async move {
        loop {
            files.changed().await;
            // `reload` logs its error, and the next change of the files triggers a retry.
            let _ = reload(&reloading, &reloads).await;
        }
    });
    node.spawn(log_expiry(gateway.clone()));
}

/// Reloads the certificate, and logs and records the outcome.
pub(crate) async fn reload(gateway: &Gateway, reloads: &Reloads) -> Result<(), TlsError> {
    let reloaded = gateway.reload().await;
    reloads.note(Source::ClientCertificate, reloaded.is_ok());
    match &reloaded {
        Ok(()) => info!("reloaded the certificate for clients"),
        Err(error) => error!(
            "cannot reload the certificate for clients, the present one stays in use: {}",
            with_cause(error)
        ),
    }
    reloaded
}

async fn log_expiry(gateway: Gateway) {
    let mut reports = ExpiryReports::default();
    loop {
        let now = SystemNet.unix_time();
        if let Some(validity) = gateway.certificate()
            && let Some(stage) = reports.next(validity, false, now)
        {
            let expires_unix = validity.not_after().as_secs();
            let days_left = validity.not_after().saturating_sub(now).as_secs() / 86_400;
            match stage {
                ExpiryStage::Good => {
                    info!(
                        expires_unix,
                        days_left, "the certificate for clients is valid"
                    );
                }
                ExpiryStage::Over => error!(
                    expires_unix,
                    "the certificate for clients has expired, so they refuse this node: renew the files of gateway.tls"
                ),
                _ => warn!(
                    expires_unix,
                    days_left,
                    "the certificate for clients expires soon: renew the files of gateway.tls"
                ),
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// It is short, because the wall clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
