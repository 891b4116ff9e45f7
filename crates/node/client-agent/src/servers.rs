//! Derives from the gossip pool which cluster a client agent belongs to, and where its servers are.

use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep_until};
use tribune_gossip::{Members, NodeName};
use tribune_replica::cluster_identity::{OwnCluster, Replacement};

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

/// Keeps `published` up to date with the identity of this agent's cluster and the addresses of its
/// servers. Runs until this agent has left the gossip pool.
pub async fn follow_pool(pool: PoolChanges, published: watch::Sender<OwnCluster>) {
    let PoolChanges {
        mut members,
        mut knows_pool,
        mut found,
        datacenter,
    } = pool;
    let mut is_problem_logged = false;
    // If all servers of this agent's cluster are gone, the agent may switch to another cluster.
    // `replacement` decides when. Its times are measured from `start`.
    let mut replacement = Replacement::default();
    let start = Instant::now();
    loop {
        let mut own_cluster = published.borrow().clone();
        let previous_id = own_cluster.id();
        // `knows_pool` becomes true once `members` lists the whole gossip pool, and only then may
        // the agent choose a cluster. Read the flag first. In the opposite order, an incomplete
        // list could be taken for the complete one.
        own_cluster.is_joining = !*knows_pool.borrow_and_update();
        let is_replaced = replacement.update(
            start.elapsed(),
            &mut own_cluster,
            &members.borrow_and_update(),
            &datacenter,
        );

        let has_returned = match (previous_id, own_cluster.id()) {
            (Some(previous), Some(current)) => !previous.is_temporary && current.id != previous.id,
            _ => false,
        };
        if is_replaced {
            tracing::warn!(
                cluster = previous_id.map(tracing::field::display),
                successor = own_cluster.id().map(tracing::field::display),
                "no server of this agent's cluster answers, and retry_join leads to another one: \
                 the agent uses that cluster until a server of its cluster is back"
            );
        } else if has_returned {
            tracing::warn!("a server of this agent's cluster is back: the agent returns to it");
        }
        let problem = own_cluster.why_no_server();
        if !is_problem_logged && let Some(problem) = &problem {
            tracing::error!("{problem}");
        }
        is_problem_logged = problem.is_some();

        published.send_if_modified(|current| {
            let has_changed = *current != own_cluster;
            *current = own_cluster;
            has_changed
        });
        let switch_at = replacement.next_deadline().map(|delay| start + delay);
        tokio::select! {
            changed = members.changed() => if changed.is_err() { return },
            Ok(()) = knows_pool.changed() => {}
            name = found.recv() => match name {
                Ok(name) => replacement.joined(&name),
                // `found` is a broadcast channel with the names of the agents that `retry_join` has
                // reached. `Lagged` means that some names were lost. That is harmless, because
                // `retry_join` keeps trying until this agent has a server.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            // Without a deadline, this branch is disabled and `start` is only a placeholder.
            () = sleep_until(switch_at.unwrap_or(start)), if switch_at.is_some() => {}
        }
    }
}
