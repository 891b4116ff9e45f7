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

/// A read ends after this time even if nothing has changed.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A node, the indexes of its last read, and the token of the checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NodeRead {
    name: NodeName,
    after: SeenIndexes,
    caller: Caller,
}

/// The reads under way.
#[derive(Debug, Default)]
pub struct NodeWatches {
    tasks: TaskSet<(NodeRead, Result<FollowedNode, ClusterError>)>,
    /// The checks that wait for each read, with the numbers of their registrations.
    waiting: SortedMap<NodeRead, Vec<(CheckId, u64)>>,
}

impl NodeWatches {
    /// Reads the node, or waits for the same read that is under way.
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

    /// The result of the next read that ends, for each of its checks.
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
        let followed = |(check, generation)| {
            let found = found.clone();
            Input::Followed(Box::new(FollowResult {
                check,
                generation,
                found,
            }))
        };
        waiting.into_iter().map(followed).collect()
    }
}

async fn read_node(cluster: &dyn Cluster, target: &NodeRead) -> Result<FollowedNode, ClusterError> {
    let NodeRead {
        name,
        after,
        caller,
    } = target;
    let read = |after| Read {
        caller: caller.clone(),
        ..read(after)
    };
    let node = query::node(name.clone());
    let checks = query::node_checks(name.clone());
    if *after != SeenIndexes::default() {
        let of_node = cluster.read(node.clone(), read(after.node));
        let of_checks = cluster.read(checks.clone(), read(after.checks));
        tokio::select! {
            answer = of_node => drop(answer?),
            answer = of_checks => drop(answer?),
        }
    }
    let node = cluster.read(node, read(Index::default())).await?;
    let checks = cluster.read(checks, read(Index::default())).await?;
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

/// A read of this server's own state, past `after` unless that is zero.
fn read(after: Index) -> Read {
    let wait = (after != Index::default()).then_some(Wait {
        index: after,
        max: WAIT_MAX,
    });
    Read {
        consistency: Consistency::Stale,
        wait,
        source: Source::Agent,
        ..Read::default()
    }
}
