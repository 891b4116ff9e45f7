//! An alias check can mirror the health of another node. This module reads the services and checks
//! of that node from the catalog, with blocking queries that return when they change.
//!
//! Invariant: all checks of a node that wait for changes after the same indexes share one read.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;
use tribune_agent_core::{Follow, FollowResult, FollowedNode, Input, SeenIndexes};
use tribune_base::task::{TaskSet, boxed};
use tribune_cluster::{Cluster, ClusterError, Consistency, Read, Wait};
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::SortedMap;
use tribune_state::ids::{CheckId, NodeName};
use tribune_state::{Caller, Index, Source, query};

/// The timeout of the blocking query with which an alias check watches another node.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// As the index to wait for, this makes a read return at once.
const NO_WAIT: Index = Index(0);

/// Identifies a blocking query that watches a node for alias checks: the node's name, the catalog
/// indexes after which to wait for a change, and the ACL token to use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeRead {
    name: NodeName,
    after: SeenIndexes,
    caller: Caller,
}

/// The running catalog queries that fetch the health of other nodes for this agent's alias checks.
#[derive(Debug, Default)]
pub struct NodeWatches {
    tasks: TaskSet<(NodeRead, Result<FollowedNode, ClusterError>)>,
    /// The alias checks that wait for each blocking query.
    waiting: SortedMap<NodeRead, Vec<WaitingCheck>>,
}

#[derive(Debug)]
struct WaitingCheck {
    check: CheckId,
    /// A check can be registered again under the same id while the catalog is being read for it.
    /// This number identifies the registration that started the read, so that the result is dropped
    /// if the check has been replaced since.
    generation: u64,
}

impl NodeWatches {
    /// Starts to read a node for an alias check, or joins an identical read that is under way.
    pub fn begin(&mut self, cluster: &Arc<dyn Cluster>, follow: Follow, caller: Caller) {
        let target = NodeRead {
            name: follow.node,
            after: follow.after,
            caller,
        };
        let waiting = self.waiting.entry(target.clone()).or_default();
        waiting.push(WaitingCheck {
            check: follow.check,
            generation: follow.generation,
        });
        let is_first_waiter = waiting.len() == 1;
        if is_first_waiter {
            let cluster = cluster.clone();
            self.tasks.spawn(boxed(async move {
                let found = read_node(cluster.as_ref(), &target).await;
                (target, found)
            }));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Waits until the next blocking query for a watched node returns. Returns its result once for
    /// each alias check that was waiting for it.
    pub async fn next(&mut self) -> Vec<Input> {
        let (target, found) = match self.tasks.join_next().await {
            Some(Ok(ended)) => ended,
            Some(Err(error)) => {
                warn!(
                    %error,
                    "the read of another node for an alias check crashed because of a bug"
                );
                return Vec::new();
            }
            None => return Vec::new(),
        };
        let found = found.map_err(|error| error.to_string());
        let waiting = self.waiting.remove(&target).unwrap_or_default();
        let mut inputs = Vec::with_capacity(waiting.len());
        for WaitingCheck { check, generation } in waiting {
            let result = FollowResult {
                check,
                generation,
                found: found.clone(),
            };
            inputs.push(Input::Followed(Box::new(result)));
        }
        inputs
    }
}

async fn read_node(cluster: &dyn Cluster, target: &NodeRead) -> Result<FollowedNode, ClusterError> {
    let NodeRead {
        name,
        after,
        caller,
    } = target;
    let node_query = query::node(name.clone());
    let checks_query = query::node_checks(name.clone());

    // After the first read, block until either the node or its checks change. Then read both.
    let is_first_read = *after == SeenIndexes::default();
    if !is_first_read {
        let node_change = cluster.read(node_query.clone(), stale_read(caller, after.node));
        let checks_change = cluster.read(checks_query.clone(), stale_read(caller, after.checks));
        tokio::select! {
            answer = node_change => drop(answer?),
            answer = checks_change => drop(answer?),
        }
    }
    let node = cluster
        .read(node_query, stale_read(caller, NO_WAIT))
        .await?;
    let checks = cluster
        .read(checks_query, stale_read(caller, NO_WAIT))
        .await?;
    Ok(FollowedNode {
        at: SeenIndexes {
            node: node.shared().answer().index,
            checks: checks.shared().answer().index,
        },
        services: node
            .iter()
            .flat_map(|(_node, services)| services)
            .map(|row| row.id.clone())
            .collect_set(),
        checks: checks.to_vec(),
    })
}

/// The options for a stale read. Unless `after` is zero, the read blocks until its index is higher.
fn stale_read(caller: &Caller, after: Index) -> Read {
    let wait = if after == NO_WAIT {
        None
    } else {
        Some(Wait {
            index: after,
            max: WAIT_MAX,
        })
    };
    Read {
        caller: caller.clone(),
        consistency: Consistency::Stale,
        wait,
        source: Source::Agent,
        ..Read::default()
    }
}
