//! Publishes in the WAN pool which cluster this server belongs to and which datacenter is its
//! primary, and warns if several clusters use the same datacenter name.
//!
//! The WAN pool is the gossip pool of the servers of all datacenters. A server publishes a fact by
//! setting a gossip tag on itself.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tribune_base::task::join_all;
use tribune_client_agent::federation::NameConflict;
use tribune_gossip::Tags;
use tribune_gossip_driver::{Gossip, PoolHandle};
use tribune_ordering::CollectOrdered as _;
use tribune_replica::agents::{BAD_TOKEN, PRIMARY, PROMOTION};
use tribune_replica::cluster_identity::{CLUSTER, ClusterTag};
use tribune_server::federation_driver::Announcement;

use crate::removed_datacenters;

/// If two clusters in the WAN pool use the same datacenter name for this long, a warning is logged.
/// The delay avoids false alarms: a server that has lost its data may form a cluster of its own for
/// a moment, until it finds the others.
const CONFIRM_TIME: Duration = Duration::from_secs(3);
/// How long a server may take to accept a connection before it counts as not running.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// Publishes this server's tags in the WAN gossip pool, and warns if several clusters use the same
/// datacenter name. Runs until the server stops or leaves the pool.
pub(crate) async fn run(
    gossip: &Gossip,
    cluster: watch::Receiver<ClusterTag>,
    primary: watch::Receiver<Announcement>,
    removed: watch::Receiver<Vec<String>>,
) {
    tokio::select! {
        () = publish(gossip, cluster, primary, removed) => {}
        () = warn_of_conflicts(gossip) => {}
    }
}

/// Keeps up to date the WAN gossip tags in which this server announces its cluster id, the name of
/// its primary datacenter, and the names of removed datacenters. Its other tags stay unchanged.
async fn publish(
    gossip: &Gossip,
    mut cluster: watch::Receiver<ClusterTag>,
    mut announcement: watch::Receiver<Announcement>,
    mut removed: watch::Receiver<Vec<String>>,
) {
    let mut members = gossip.watch();
    loop {
        let Announcement {
            primary,
            promotion,
            has_bad_token,
        } = announcement.borrow_and_update().clone();
        let removed_names = removed.borrow_and_update().join(",");
        let wanted_tags = [
            (CLUSTER, cluster.borrow_and_update().value()),
            (PRIMARY, primary),
            (PROMOTION, promotion),
            (BAD_TOKEN, has_bad_token.then(|| "1".to_owned())),
            (
                removed_datacenters::TAG,
                Some(removed_names).filter(|names| !names.is_empty()),
            ),
        ];
        let own_tags = members
            .borrow_and_update()
            .get(gossip.handle.name())
            .map(|member| member.tags.clone());
        if let Some(own_tags) = own_tags
            && would_change(&own_tags, &wanted_tags)
        {
            let tags = match Tags::new(&with_changes(&own_tags, &wanted_tags)) {
                Ok(tags) => tags,
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot tell other datacenters which cluster this server belongs to: \
                         shorten the name of the datacenter"
                    );
                    return;
                }
            };
            if gossip.set_tags(tags).await.is_err() {
                return;
            }
        }
        let changed = tokio::select! {
            changed = cluster.changed() => changed,
            changed = announcement.changed() => changed,
            changed = removed.changed() => changed,
            changed = members.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// True if `changes` would add, change or remove any of `tags`.
fn would_change(tags: &Tags, changes: &[(&str, Option<String>)]) -> bool {
    changes
        .iter()
        .any(|(name, value)| tags.get(name) != value.as_deref())
}

/// Returns `tags` with `changes` applied, where a value of `None` removes a tag.
fn with_changes(tags: &Tags, changes: &[(&str, Option<String>)]) -> BTreeMap<String, String> {
    let mut changed = tags
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect_map();
    for (name, value) in changes {
        if let Some(value) = value {
            changed.insert((*name).to_owned(), value.clone());
        } else {
            changed.remove(*name);
        }
    }
    changed
}

/// Warns when several clusters use one datacenter name, once for each set of servers involved.
async fn warn_of_conflicts(gossip: &Gossip) {
    let mut members = gossip.watch();
    let mut logged = Vec::<NameConflict>::new();
    loop {
        members.mark_unchanged();
        let conflicts = gossip.handle.name_conflicts();
        forget_ended_conflicts(&mut logged, &conflicts);
        let new_conflicts: Vec<_> = conflicts
            .into_iter()
            .filter(|conflict| !logged.contains(conflict))
            .collect();
        if new_conflicts.is_empty() {
            if members.changed().await.is_err() {
                return;
            }
            continue;
        }
        sleep(CONFIRM_TIME).await;
        for conflict in new_conflicts {
            if is_confirmed(&gossip.handle, &conflict).await {
                tracing::warn!(datacenter = conflict.datacenter, "{conflict}");
                logged.push(conflict);
            }
        }
    }
}

/// Removes from `logged` the conflicts that are not in `current`. A conflict means that several
/// clusters use the same datacenter name. If only one cluster still uses that name, this logs a
/// message.
fn forget_ended_conflicts(logged: &mut Vec<NameConflict>, current: &[NameConflict]) {
    for ended in logged.extract_if(.., |conflict| !current.contains(conflict)) {
        let is_still_shared = current
            .iter()
            .any(|conflict| conflict.is_about(&ended.datacenter));
        if !is_still_shared {
            tracing::info!(
                datacenter = ended.datacenter,
                "only one cluster has this name again"
            );
        }
    }
}

/// Checks that at least two of the clusters that use the same datacenter name really have a running
/// server, by connecting to them. Gossip alone cannot tell: after a datacenter is rebuilt, its old
/// servers count as alive until their probes fail.
async fn is_confirmed(pool: &PoolHandle, conflict: &NameConflict) -> bool {
    let mut running_clusters = 0;
    for servers in &conflict.clusters {
        let answered = join_all(servers.iter().map(|(_, address)| is_open(*address))).await;
        if answered.contains(&true) {
            running_clusters += 1;
        }
    }
    running_clusters > 1 && pool.name_conflicts().contains(conflict)
}

/// True if the port accepts a connection in time.
async fn is_open(address: SocketAddr) -> bool {
    let attempt = timeout(CONNECT_TIME_MAX, TcpStream::connect(address)).await;
    matches!(attempt, Ok(Ok(_)))
}
