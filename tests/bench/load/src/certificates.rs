//! The certificates that all contenders with TLS use.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tidings::config::{Net, SystemNet};
use tidings::identity::{Authority, Validity};

/// The number of nodes in the largest cluster.
const NODES_MAX: usize = 20;
const LIFE: Duration = Duration::from_secs(90 * 86_400);

/// Creates certificates for all nodes, each in a directory of `dir` that has the node's name.
pub(crate) fn create(dir: &Path) -> Result<()> {
    let validity = Validity::starting(SystemNet.unix_time(), LIFE)?;
    let authority = Authority::create(&"load".parse()?, validity)?;
    for node in (0..NODES_MAX).map(node_name) {
        let certificate = authority.issue(&node.parse()?, validity)?;
        let dir = dir.join(node);
        fs::create_dir(&dir)?;
        fs::write(dir.join("ca.pem"), authority.certificate_pem())?;
        fs::write(dir.join("node.pem"), &certificate.certificate_pem)?;
        let mut key = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(dir.join("node-key.pem"))?;
        key.write_all(certificate.key_pem.as_bytes())?;
    }
    Ok(())
}

/// Returns the name of the node with this number, counted from 0.
pub(crate) fn node_name(number: usize) -> String {
    format!("n{}", number + 1)
}
