//! Stores on disk which cluster this agent belongs to, so that it does not switch to another
//! cluster after a restart.
//!
//! The file has one line: the cluster's id, then optionally `earlier=<id>` and `servers=<number>`.

use std::path::Path;

use tribune_disk::FileDisk;
use tribune_replica::cluster_identity::ClusterId;
use tribune_storage::{DiskError, read_file, replace_file};

/// The name of the file with the cluster id. An operator deletes this file to let the agent join a
/// different cluster.
pub const FILE: &str = "cluster-id";

/// In the `cluster-id` file, this prefix marks the id of the cluster that the agent belonged to
/// before it switched clusters. Older versions of Tribune ignore this field.
const EARLIER: &str = "earlier=";
/// In the `cluster-id` file, this prefix marks the number of servers in the cluster, as in
/// `servers=3`.
const SIZE: &str = "servers=";

/// What an agent remembers about its cluster across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedCluster {
    pub id: ClusterId,
    /// When all servers of its cluster are gone, a client agent may move to a new cluster that
    /// seems to have replaced it. This field then holds the old cluster. If one of the old servers
    /// comes back, the old cluster was only down, and the agent returns to it.
    pub earlier: Option<ClusterId>,
    /// The number of servers in the cluster, as a client agent has recorded it, or 0 if unknown.
    pub size: usize,
}

/// Reads which cluster this agent belongs to from the `cluster-id` file in `data_dir`. Returns
/// `None` if the file is missing or damaged.
///
/// # Errors
/// Fails if the disk cannot be read.
pub fn read(data_dir: &Path) -> Result<Option<RememberedCluster>, DiskError> {
    let bytes = read_file(&FileDisk::open_existing(data_dir)?, FILE)?;
    Ok(bytes.and_then(|bytes| parse(str::from_utf8(&bytes).ok()?)))
}

fn parse(text: &str) -> Option<RememberedCluster> {
    let earlier = field(text, EARLIER).and_then(|id| id.parse().ok());
    let size = field(text, SIZE)
        .and_then(|size| size.parse().ok())
        .unwrap_or_default();
    // All of `text` can be parsed as the `ClusterId`, because that parser reads the id from the
    // first word and skips the `earlier=` and `servers=` words after it.
    Some(RememberedCluster {
        id: text.parse().ok()?,
        earlier,
        size,
    })
}

/// Returns the rest of the first word in `text` that starts with `prefix`.
fn field<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split_whitespace()
        .find_map(|word| word.strip_prefix(prefix))
}

/// Saves which cluster this agent belongs to, by replacing the `cluster-id` file in `data_dir`.
///
/// # Errors
/// Fails if the file cannot be written or synced. The file is never left partly written.
pub fn write(data_dir: &Path, cluster: &RememberedCluster) -> Result<(), DiskError> {
    replace_file(
        &mut FileDisk::open_existing(data_dir)?,
        FILE,
        file_content(cluster).as_bytes(),
    )
}

fn file_content(cluster: &RememberedCluster) -> String {
    let mut words = vec![cluster.id.to_string()];
    if let Some(earlier) = cluster.earlier {
        words.push(format!("{EARLIER}{}", earlier.id));
    }
    if cluster.size > 0 {
        words.push(format!("{SIZE}{}", cluster.size));
    }
    words.join(" ") + "\n"
}
