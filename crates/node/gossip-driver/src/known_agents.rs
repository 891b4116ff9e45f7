//! Stores on disk which agents were last in the pool. After a restart, an agent joins them again,
//! even if its configuration lists no addresses to join.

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

/// The file with the addresses of other agents in this datacenter.
pub const LAN: &str = "known-agents.json";
/// The file with the servers of other datacenters.
pub const WAN: &str = "known-wan-servers.json";
/// The file with the names of the datacenters that an operator has removed from the WAN federation.
pub const REMOVED: &str = "removed-datacenters.json";
/// The maximum number of agent addresses that are stored. One agent that answers is enough to join,
/// and each address takes at most 64 bytes in the file.
pub const AGENTS_MAX: usize = 64;

/// A stored server of another datacenter. This record keeps a datacenter that is down in the member
/// list after this agent restarts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownServer {
    pub(super) name: String,
    pub address: SocketAddr,
    pub(super) tags: BTreeMap<String, String>,
}

impl KnownServer {
    /// Returns the members of the WAN pool that are outside `datacenter` and have not left.
    pub fn outside(members: &Members, datacenter: &str) -> Vec<KnownServer> {
        members
            .values()
            .filter(|member| {
                member.status != MemberStatus::Left && member.tags.get("dc") != Some(datacenter)
            })
            .map(KnownServer::from_member)
            .collect()
    }

    fn from_member(member: &Member) -> KnownServer {
        KnownServer {
            name: member.name.to_string(),
            address: member.address,
            tags: member
                .tags
                .iter()
                .map(|(name, value)| (name.into(), value.into()))
                .collect_map(),
        }
    }
}

/// Returns the addresses of up to `AGENTS_MAX` other live agents in the pool, with servers first.
pub fn others(members: &Members, own_name: &str) -> Vec<SocketAddr> {
    let live_others = members.values().filter(|member| {
        member.status == MemberStatus::Alive && !member.name.eq_ignore_ascii_case(own_name)
    });
    // `false` sorts before `true`, so the servers come first.
    let mut ranked = Vec::new();
    for member in live_others {
        let is_client = !agents::is_server(member);
        ranked.push((is_client, member.address));
    }
    ranked.order();
    ranked.truncate(AGENTS_MAX);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Reads the stored addresses from a data directory. A missing or damaged file gives an empty list.
///
/// # Errors
/// Fails if the disk cannot be read.
pub fn read(data_dir: &Path, file: &str) -> Result<Vec<SocketAddr>, DiskError> {
    read_list(data_dir, file)
}

/// Reads the stored servers of other datacenters. A missing or damaged file gives an empty list.
pub fn read_servers(data_dir: &Path) -> Result<Vec<KnownServer>, DiskError> {
    read_list(data_dir, WAN)
}

/// Reads the stored names of removed datacenters. A missing or damaged file gives an empty list.
pub fn read_removed(data_dir: &Path) -> Result<Vec<String>, DiskError> {
    read_list(data_dir, REMOVED)
}

/// Reads a list that [`write`] has stored. A missing or damaged file gives an empty list.
pub fn read_list<T: DeserializeOwned>(data_dir: &Path, file: &str) -> Result<Vec<T>, DiskError> {
    let Some(bytes) = read_file(&FileDisk::open_existing(data_dir)?, file)? else {
        return Ok(Vec::new());
    };
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}

/// Replaces a stored list in a data directory.
///
/// # Errors
/// Fails if the list cannot be encoded or written. The previous list is then left intact.
pub fn write<T: Serialize>(data_dir: &Path, file: &str, list: &[T]) -> Result<(), DiskError> {
    let json = serde_json::to_vec(list).map_err(|error| DiskError::Io {
        call: "encoding",
        name: file.to_owned(),
        text: error.to_string(),
    })?;
    replace_file(&mut FileDisk::open_existing(data_dir)?, file, &json)
}
