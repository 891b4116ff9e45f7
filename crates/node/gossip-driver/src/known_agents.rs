//! The agents that were last in the pool, on disk. After a restart an agent joins them again, even
//! if its configuration names none.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_disk::FileDisk;
use tribune_gossip::{Member, MemberStatus, Members};
use tribune_ordering::{CollectOrdered as _, Order as _};
use tribune_replica::agents;
use tribune_storage::{DiskError, read_file, replace_file};

/// The files of the agents of this datacenter, and of the servers of the others.
pub const LAN: &str = "known-agents.json";
pub const WAN: &str = "known-wan-servers.json";
/// The file of the names of datacenters that were removed.
pub const REMOVED: &str = "removed-datacenters.json";
/// One that answers is enough to join. An address has at most 64 bytes in the file.
pub const AGENTS_MAX: usize = 64;

/// A server of another datacenter. With it, a datacenter that is down stays listed after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownServer {
    pub(super) name: String,
    pub address: SocketAddr,
    pub(super) tags: BTreeMap<String, String>,
}

impl KnownServer {
    /// The members of the WAN pool that are outside a datacenter, and have not left.
    pub fn outside(members: &Members, datacenter: &str) -> Vec<KnownServer> {
        let is_kept = |member: &&Member| {
            member.status != MemberStatus::Left && member.tags.get("dc") != Some(datacenter)
        };
        let known = |member: &Member| KnownServer {
            name: member.name.to_string(),
            address: member.address,
            tags: member
                .tags
                .iter()
                .map(|(name, value)| (name.into(), value.into()))
                .collect_map(),
        };
        members.values().filter(is_kept).map(known).collect()
    }
}

/// The other agents of the pool that answer, servers first, at most 64.
pub fn others(members: &Members, own_name: &str) -> Vec<SocketAddr> {
    let others = members.values().filter(|member| {
        member.status == MemberStatus::Alive && !member.name.eq_ignore_ascii_case(own_name)
    });
    let mut others: Vec<_> = others
        .map(|member| (!agents::is_server(member), member.address))
        .collect();
    others.order();
    others.truncate(AGENTS_MAX);
    others.into_iter().map(|(_, address)| address).collect()
}

/// Reads the addresses from a data directory; none if there is no file, or not a readable one.
///
/// # Errors
/// If the disk fails.
pub fn read(data_dir: &Path, file: &str) -> Result<Vec<SocketAddr>, DiskError> {
    read_list(data_dir, file)
}

/// The same for the servers of other datacenters.
pub fn read_servers(data_dir: &Path) -> Result<Vec<KnownServer>, DiskError> {
    read_list(data_dir, WAN)
}

/// The same for the names of removed datacenters.
pub fn read_removed(data_dir: &Path) -> Result<Vec<String>, DiskError> {
    read_list(data_dir, REMOVED)
}

/// The same for any list that [`write`] has stored.
pub fn read_list<T: DeserializeOwned>(data_dir: &Path, file: &str) -> Result<Vec<T>, DiskError> {
    let bytes = read_file(&FileDisk::open_existing(data_dir)?, file)?;
    Ok(bytes
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default())
}

/// Replaces a list in a data directory.
///
/// # Errors
/// If it cannot be written. The earlier one then remains.
pub fn write<T: Serialize>(data_dir: &Path, file: &str, agents: &[T]) -> Result<(), DiskError> {
    let text = serde_json::to_vec(agents).unwrap_or_default();
    replace_file(&mut FileDisk::open_existing(data_dir)?, file, &text)
}
