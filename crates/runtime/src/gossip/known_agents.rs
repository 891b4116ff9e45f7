//! The agents that were last in the pool, on disk. After a restart an agent joins them again, even
//! if its configuration names none.

use std::net::SocketAddr;
use std::path::Path;

use tribune_storage::{DiskError, read_file, replace_file};

use super::{MemberStatus, Members, agents};
use crate::disk::FileDisk;

/// The files of the agents of this datacenter, and of the servers of the others.
pub const LAN: &str = "known-agents.json";
pub const WAN: &str = "known-wan-servers.json";
/// One that answers is enough to join. An address has at most 64 bytes in the file.
const AGENTS_MAX: usize = 64;

/// The other agents of the pool that answer, servers first, at most 64.
pub fn others(members: &Members, own_name: &str) -> Vec<SocketAddr> {
    let others = members.values().filter(|member| {
        member.status == MemberStatus::Alive && !member.name.eq_ignore_ascii_case(own_name)
    });
    let mut others: Vec<_> = others
        .map(|member| (member.tags.get(agents::ROLE) != Some(agents::ROLE_SERVER), member.address))
        .collect();
    others.sort_unstable();
    others.truncate(AGENTS_MAX);
    others.into_iter().map(|(_, address)| address).collect()
}

/// Reads the addresses from a data directory; none if there is no file, or not a readable one.
///
/// # Errors
/// If the disk fails.
pub fn read(data_dir: &Path, file: &str) -> Result<Vec<SocketAddr>, DiskError> {
    let bytes = read_file(&FileDisk::open_existing(data_dir)?, file)?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
}

/// Replaces the addresses in a data directory.
///
/// # Errors
/// If they cannot be written. The earlier ones then remain.
pub fn write(data_dir: &Path, file: &str, agents: &[SocketAddr]) -> Result<(), DiskError> {
    let text = serde_json::to_vec(agents).unwrap_or_default();
    replace_file(&mut FileDisk::open_existing(data_dir)?, file, &text)
}
