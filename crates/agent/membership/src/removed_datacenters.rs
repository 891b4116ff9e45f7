//! Tells servers that were down which datacenters were removed meanwhile.
//!
//! After a restart, a server lists the servers that it used to know as failed. Their absence from
//! another server's list proves nothing, because that server may be new. Each server that sees a
//! datacenter vanish from the pool therefore lists it in a gossip tag, until the datacenter returns
//! or more recent removals need the space.

use std::collections::BTreeSet;
use std::path::PathBuf;

use tokio::sync::watch;
use tribune_gossip::{Member, MemberStatus, Members, NodeName};
use tribune_gossip_driver::{Gossip, known_agents};
use tribune_sorted::SortedSet;

use crate::remembered_agents::use_disk;

/// The gossip tag that lists the removed datacenters, separated by commas.
pub(crate) const TAG: &str = "removed";

/// Keeps the list of removed datacenters in `names` and on disk up to date, and forgets the servers
/// of datacenters that other members report as removed.
pub(crate) async fn follow(
    gossip: &Gossip,
    data_dir: Option<PathBuf>,
    names: &watch::Sender<Vec<String>>,
) {
    let mut members = gossip.watch();
    let mut previous_datacenters = BTreeSet::new();
    members.mark_changed();
    while members.changed().await.is_ok() {
        let pool = members.borrow_and_update().clone();
        let removed = still_removed(&names.borrow(), &previous_datacenters, &pool);
        previous_datacenters = datacenters(pool.values());
        if removed != *names.borrow() {
            names.send_replace(removed.clone());
            let write = move |dir: &_| known_agents::write(dir, known_agents::REMOVED, &removed);
            use_disk(data_dir.clone(), write).await;
        }
        for server in servers_to_forget(&pool) {
            gossip.handle.forget(server).await;
        }
    }
}

/// Returns the names of the datacenters that have vanished from the WAN pool, most recent first, as
/// many as fit into a gossip tag of `TAG_BYTES_MAX` bytes. `previous_datacenters` are those that
/// the pool had before its latest change.
fn still_removed(
    already_removed: &[String],
    previous_datacenters: &BTreeSet<String>,
    pool: &Members,
) -> Vec<String> {
    let present = datacenters(pool.values());
    let new_candidates = previous_datacenters
        .iter()
        .filter(|name| !already_removed.contains(name));
    let mut removed = Vec::new();
    let mut free_bytes = TAG_BYTES_MAX;
    for name in new_candidates.chain(already_removed) {
        if present.contains(name) {
            continue;
        }
        let bytes_with_comma = name.len() + 1;
        free_bytes = free_bytes.saturating_sub(bytes_with_comma);
        // Stop if this datacenter's name would use up all the space that is left in the gossip tag,
        // or more.
        if free_bytes == 0 {
            break;
        }
        removed.push(name.clone());
    }
    removed
}

/// Returns the members of the WAN pool that belong to a datacenter that no longer exists. A
/// datacenter counts as gone if none of its servers is alive, and some living member's gossip tag
/// lists it as removed.
fn servers_to_forget(pool: &Members) -> Vec<NodeName> {
    let living = pool
        .values()
        .filter(|member| member.status == MemberStatus::Alive);
    let living_datacenters = datacenters(living.clone());
    let reported = living
        .filter_map(|member| member.tags.get(TAG))
        .flat_map(|tag| tag.split(','));
    let removed: SortedSet<&str> = reported
        .filter(|name| !living_datacenters.contains(*name))
        .collect();
    let is_removed =
        |member: &&Member| member.tags.get("dc").is_some_and(|dc| removed.contains(dc));
    pool.values()
        .filter(is_removed)
        .map(|member| member.name.clone())
        .collect()
}

fn datacenters<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeSet<String> {
    members
        .filter_map(|member| member.tags.get("dc"))
        .map(str::to_owned)
        .collect()
}

/// The maximum size of the gossip tag that lists the datacenters that were removed from the WAN
/// pool. It is small because all tags of a server must share 512 bytes.
const TAG_BYTES_MAX: usize = 80;
