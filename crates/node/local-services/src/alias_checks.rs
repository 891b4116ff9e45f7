//! Reads the rows of other nodes for alias checks, and waits until they change.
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

/// Identifies a blocking query that watches a node for alias checks: the node's name, the catalog
/// indexes after which to wait for a change, and the ACL token to use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeRead {
    name: NodeName,
    after: SeenIndexes,
    caller: Caller,
}

/// The reads of other nodes that are under way for alias checks.
#[derive(Debug, Default)]
pub struct NodeWatches {
    tasks: TaskSet<(NodeRead, Result<FollowedNode, ClusterError>)>,
    /// The alias checks that wait for each blocking query. The number tells the registrations of a
    /// check apart, so that a result for an earlier registration can be dropped.
    waiting: SortedMap<NodeRead, Vec<(CheckId, u64)>>,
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
        waiting.push((follow.check, follow.generation));
        if waiting.len() == 1 {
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
        for (check, generation) in waiting {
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
    let node = query::node(name.clone());
    let checks = query::node_checks(name.clone());

    // After the first read, block until either the node or its checks change. Then read both.
    if *after != SeenIndexes::default() {
        let of_node = cluster.read(node.clone(), stale_read(caller, after.node));
        let of_checks = cluster.read(checks.clone(), stale_read(caller, after.checks));
        tokio::select! {
            answer = of_node => drop(answer?),
            answer = of_checks => drop(answer?),
        }
    }
    let node = cluster
        .read(node, stale_read(caller, Index::default()))
        .await?;
    let checks = cluster
        .read(checks, stale_read(caller, Index::default()))
        .await?;
    Ok(FollowedNode {
        at: SeenIndexes {
            node: node.shared().answer().index,
            checks: checks.shared().answer().index,
        },
        services: node
            .iter()
            .flat_map(|(_, rows)| rows)
            .map(|row| row.id.clone())
            .collect_set(),
        checks: checks.to_vec(),
    })
}

/// The options for a stale read. Unless `after` is zero, the read blocks until its index is higher.
fn stale_read(caller: &Caller, after: Index) -> Read {
    let wait = if after == Index::default() {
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
