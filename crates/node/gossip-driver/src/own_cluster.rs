//! The cluster of this agent, on disk. After a restart it uses no other one.

use std::path::Path;

use tribune_disk::FileDisk;
use tribune_replica::clusters::ClusterId;
use tribune_storage::{DiskError, read_file, replace_file};

/// The name of the file. An operator deletes it, so that the agent takes another cluster.
pub const FILE: &str = "cluster-id";

/// Begins the word with the cluster whose place this one has taken. Earlier versions ignore it.
const EARLIER: &str = "earlier=";
/// Begins the word with the number of its servers.
const SIZE: &str = "servers=";

/// What an agent remembers of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedCluster {
    pub id: ClusterId,
    /// The cluster to which a client agent returns when it can.
    pub earlier: Option<ClusterId>,
    /// The number of its servers, for a client agent.
    pub size: usize,
}

/// Reads the cluster from a data directory; none if there is no file, or not a readable one.
///
/// # Errors
/// If the disk fails.
pub fn read(data_dir: &Path) -> Result<Option<RememberedCluster>, DiskError> {
    let bytes = read_file(&FileDisk::open_existing(data_dir)?, FILE)?;
    Ok(bytes.and_then(|bytes| parse(str::from_utf8(&bytes).ok()?)))
}

fn parse(text: &str) -> Option<RememberedCluster> {
    let value = |name| {
        text.split_whitespace()
            .find_map(|word| word.strip_prefix(name))
    };
    let earlier = value(EARLIER).and_then(|id| id.parse().ok());
    let size = value(SIZE)
        .and_then(|size| size.parse().ok())
        .unwrap_or_default();
    Some(RememberedCluster {
        id: text.parse().ok()?,
        earlier,
        size,
    })
}

/// Replaces the cluster in a data directory.
///
/// # Errors
/// If it cannot be written. The earlier one then remains.
pub fn write(data_dir: &Path, cluster: &RememberedCluster) -> Result<(), DiskError> {
    replace_file(
        &mut FileDisk::open_existing(data_dir)?,
        FILE,
        text(cluster).as_bytes(),
    )
}

fn text(RememberedCluster { id, earlier, size }: &RememberedCluster) -> String {
    let earlier = earlier.map(|earlier| format!(" {EARLIER}{}", earlier.id));
    let size = (*size > 0).then(|| format!(" {SIZE}{size}"));
    format!(
        "{id}{}{}\n",
        earlier.unwrap_or_default(),
        size.unwrap_or_default()
    )
}
