//! Tells servers that were down which datacenters were removed meanwhile.
//!
//! After a restart, a server lists the servers that it knew as failed. That another server lacks
//! them proves nothing, since it may be new. So each server that sees a datacenter vanish from the
//! pool names it in a tag, until it comes back or later ones need the room.

use std::collections::BTreeSet;
use std::path::PathBuf;

use tokio::sync::watch;
use tribune_gossip::{Member, MemberStatus, Members, NodeName};
use tribune_gossip_driver::{Gossip, known_agents};
use tribune_sorted::SortedSet;

use crate::remembered_agents::use_disk;

/// The tag, whose value is the names with commas between them.
pub(crate) const TAG: &str = "removed";

/// Keeps `names` current, also on disk, and forgets the datacenters that others name.
pub(crate) async fn follow(
    gossip: &Gossip,
    data_dir: Option<PathBuf>,
    names: &watch::Sender<Vec<String>>,
) {
    let mut members = gossip.watch();
    let mut listed = BTreeSet::new();
    members.mark_changed();
    while members.changed().await.is_ok() {
        let pool = members.borrow_and_update().clone();
        let removed = still_removed(&names.borrow(), &listed, &pool);
        listed = datacenters(pool.values());
        if removed != *names.borrow() {
            names.send_replace(removed.clone());
            let write = move |dir: &_| known_agents::write(dir, known_agents::REMOVED, &removed);
            use_disk(data_dir.clone(), write).await;
        }
        for server in outdated(&pool) {
            gossip.handle.forget(server).await;
        }
    }
}

/// The names for the tag, the latest first. `listed` are the datacenters before the pool changed.
fn still_removed(earlier: &[String], listed: &BTreeSet<String>, pool: &Members) -> Vec<String> {
    let present = datacenters(pool.values());
    let mut free_bytes = TAG_BYTES_MAX;
    let fits = |name: &&String| {
        free_bytes = free_bytes.saturating_sub(name.len() + 1);
        free_bytes > 0
    };
    let names = listed
        .iter()
        .filter(|name| !earlier.contains(name))
        .chain(earlier);
    names
        .filter(|name| !present.contains(*name))
        .take_while(fits)
        .cloned()
        .collect()
}

/// The servers of datacenters that have no living server, and that a living one calls removed.
fn outdated(pool: &Members) -> Vec<NodeName> {
    let living = pool
        .values()
        .filter(|member| member.status == MemberStatus::Alive);
    let running = datacenters(living.clone());
    let named = living
        .filter_map(|member| member.tags.get(TAG))
        .flat_map(|tag| tag.split(','));
    let removed: SortedSet<&str> = named.filter(|name| !running.contains(*name)).collect();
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

/// All tags of a server share 512 bytes.
const TAG_BYTES_MAX: usize = 80;
