use std::io;
use std::path::PathBuf;

use tidings_identity::{ClusterName, NodeId};

/// Why a node may not use its data directory. It has not changed the data then.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Another node runs in the directory.
    #[error(
        "the data directory {dir} is in use by another node{}; stop that node, or give this one \
         its own data_dir",
        .pid.map_or(String::new(), |pid| format!(" (process {pid})"))
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
        /// The process of the other node, if it is known.
        pid: Option<u32>,
    },
    /// The directory has the data of another cluster.
    #[error(
        "the data directory {dir} belongs to node `{node}` of another cluster, `{recorded}`, {}; give \
         this node its own data_dir, or move the directory away. To bring its jobs and kept messages \
         into this cluster instead, delete {record}",
        difference(.recorded, .cluster)
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The file that names the directory's cluster.
        record: PathBuf,
        /// The node that last used the directory.
        node: NodeId,
        /// The cluster of that node.
        recorded: ClusterName,
        /// The cluster of the refused node. Two clusters may have the same name.
        cluster: ClusterName,
    },
    /// The node's user may not open a file that the node needs.
    #[error("cannot use the data directory")]
    Denied(#[source] io::Error),
}

fn difference(recorded: &ClusterName, cluster: &ClusterName) -> String {
    match recorded == cluster {
        true => "which has the same name but another authority".to_owned(),
        false => format!("but this node is in `{cluster}`"),
    }
}
