//! Starts the process of a node, which keeps nothing of its caller but its settings.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, anyhow};
use tidings_servers::Config;

use super::node::{LocalNode, settings_file};
use crate::cli::client::default_node;
use crate::cli::output;
use crate::settings::environment;

/// A node that this command has started.
pub(super) struct Process {
    child: Child,
    log: PathBuf,
    /// The length of the log before the start.
    log_offset: usize,
}

impl Process {
    /// Starts the node, which inherits the lock on its directory.
    pub(super) fn spawn(node: &LocalNode, http: Option<&str>, lock: File) -> anyhow::Result<Self> {
        let dir = &node.place.dir;
        let mut run = Command::new(std::env::current_exe().context("cannot find this program")?);
        run.arg("run").arg("--background").arg(dir);
        run.args(["--client", &node.client.to_string()]);
        // The user who has the usual port for clients needs the one for HTTP, too.
        let usual_http = Config::default().http;
        let is_taken = default_node::is_personal(node.client)
            || usual_http.and_then(default_node::user_at).is_some();
        let is_displaced = is_taken && node.config()?.http == usual_http;
        if let Some(http) = http.or((is_displaced || !node.is_usual).then_some("127.0.0.1:0")) {
            run.args(["--http", http]);
        }
        if let Some(settings) = settings_file(&node.place)? {
            run.arg("--config").arg(settings);
        }
        if !node.is_usual || node.config()?.node.data_dir.is_none() {
            run.arg("--data-dir").arg(dir.join("data"));
        }
        let (_, unknown) = environment::read(std::env::vars_os().collect())?;
        for variable in unknown {
            output::write_stderr(format_args!(
                "warning: no setting matches the variable {variable}"
            ));
        }
        let kept = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_for_node));
        run.env_clear().envs(kept);

        let log = node.background.open_log()?;
        let log_offset = log.file.metadata()?.len().try_into()?;
        // A caller may wait for the end of a pipe that it has passed as a further descriptor.
        close_fds::set_fds_cloexec_threadsafe(3, &[]);
        run.stdin(lock).stdout(Stdio::null()).stderr(log.file);
        let child = run.current_dir(dir).spawn();
        Ok(Self {
            child: child.context("cannot run the node")?,
            log: log.path,
            log_offset,
        })
    }

    /// Returns the last line that the node has logged, if the node has ended.
    pub(super) fn failure(&mut self) -> Option<anyhow::Error> {
        let status = self.child.try_wait().ok()??;
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(log.get(self.log_offset..).unwrap_or(&log));
        let last = log
            .lines()
            .last()
            .map(|line| line.trim_start_matches("error: "));
        let reason = last.map_or(status.to_string(), str::to_owned);
        Some(anyhow!(
            "the node did not start: {reason} (see {})",
            self.log.display()
        ))
    }
}

/// The node outlives its caller, so it must not keep the caller's API keys and tokens.
fn is_for_node(variable: &str) -> bool {
    KEPT.contains(&variable) || variable.starts_with("OTEL_") || environment::is_setting(variable)
}

/// The variables, other than settings, that the node or its libraries read.
const KEPT: [&str; 15] = [
    "HTTPS_PROXY",
    "LD_LIBRARY_PATH",
    "MALLOC_CONF",
    "NO_PROXY",
    "PATH",
    "RUST_BACKTRACE",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TIDINGS_LOG",
    "TIDINGS_LOG_FORMAT",
    "TOKIO_WORKER_THREADS",
    "TZ",
    "TZDIR",
    "https_proxy",
    "no_proxy",
];
