//! Derives from the gossip pool which cluster a client agent belongs to, and where its servers are.

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep_until};
use tribune_gossip::{Members, NodeName};
use tribune_replica::clusters::{OwnCluster, Replacement};

/// The inputs of [`follow_pool`].
#[derive(Debug)]
pub struct PoolChanges {
    pub members: watch::Receiver<Members>,
    /// Becomes true once `members` lists the whole gossip pool.
    pub knows_pool: watch::Receiver<bool>,
    /// The names of the agents that `retry_join` leads to.
    pub found: broadcast::Receiver<NodeName>,
    /// The datacenter of this agent.
    pub datacenter: String,
}

/// Keeps `list` up to date with the identity of this agent's cluster and the addresses of its
/// servers. Runs until this agent has left the gossip pool.
pub async fn follow_pool(pool: PoolChanges, list: watch::Sender<OwnCluster>) {
    let PoolChanges {
        mut members,
        mut knows_pool,
        mut found,
        datacenter,
    } = pool;
    let mut is_reported = false;
    let mut replacement = Replacement::default();
    let start = Instant::now();
    loop {
        let mut own_cluster = list.borrow().clone();
        let before = own_cluster.id();
        // Read `knows_pool` before `members`: the member list is complete before the flag is set.
        own_cluster.is_joining = !*knows_pool.borrow_and_update();
        let is_replaced = replacement.update(
            start.elapsed(),
            &mut own_cluster,
            &members.borrow_and_update(),
            &datacenter,
        );

        if is_replaced {
            tracing::warn!(
                cluster = before.map(tracing::field::display),
                successor = own_cluster.id().map(tracing::field::display),
                "no server of this agent's cluster answers, and retry_join leads to another one: \
                 the agent uses that cluster until a server of its cluster is back"
            );
        } else if let Some(before) = before
            && !before.is_temporary
            && own_cluster
                .id()
                .is_some_and(|current| current.id != before.id)
        {
            tracing::warn!("a server of this agent's cluster is back: the agent returns to it");
        }
        let problem = own_cluster.why_no_server();
        if !is_reported && let Some(problem) = &problem {
            tracing::error!("{problem}");
        }
        is_reported = problem.is_some();

        list.send_if_modified(|list| {
            let has_changed = *list != own_cluster;
            *list = own_cluster;
            has_changed
        });
        let due = replacement.next_deadline().map(|due| start + due);
        tokio::select! {
            changed = members.changed() => if changed.is_err() { return },
            Ok(()) = knows_pool.changed() => {}
            name = found.recv() => match name {
                Ok(name) => replacement.joined(&name),
                // The channel overflowed, and dropped the names of some agents that `retry_join`
                // reached. That is harmless, because this agent keeps joining until it has a
                // server.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            () = sleep_until(due.unwrap_or(start)), if due.is_some() => {}
        }
    }
}
