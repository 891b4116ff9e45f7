//! Follows the instances of one service with a blocking query, for any kind of load balancer.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_balancer::proxy::Instances;
use tribune_watch::{Runner, WatchPlan};

use crate::agent_api::{AgentApi, PAUSE_MAX};

/// Takes the answers of `health/service`. The methods work as in [`Instances`].
pub trait InstanceSink: Sync {
    fn missing_nodes(&self, answer: &[u8]) -> BTreeSet<String>;

    fn take_over(&self, answer: &[u8], left: &BTreeSet<String>) -> Option<Duration>;

    fn hide(&self) -> Option<Duration>;
}

impl InstanceSink for Instances {
    fn missing_nodes(&self, answer: &[u8]) -> BTreeSet<String> {
        Instances::missing_nodes(self, answer)
    }

    fn take_over(&self, answer: &[u8], left: &BTreeSet<String>) -> Option<Duration> {
        Instances::take_over(self, answer, left)
    }

    fn hide(&self) -> Option<Duration> {
        Instances::hide(self)
    }
}

/// Gives a balancer each change of the instances, until it does not need them any more.
pub async fn follow(
    plan: WatchPlan,
    datacenter: &str,
    api: &dyn AgentApi,
    instances: &dyn InstanceSink,
) {
    let (mut runner, mut tokens) = (Runner::new(plan).with_pause_max(PAUSE_MAX), api.tokens());
    loop {
        let answer = tokio::select! {
            answer = runner.next_answer(|target| api.fetch(target)) => answer,
            Ok(()) = tokens.changed() => {
                runner.restart();
                continue;
            }
        };
        match answer {
            Ok(answer) if answer.is_filtered && answer.body.trim_ascii() == b"[]" => {
                tracing::warn!(
                    watch = runner.plan().target,
                    "a load balancer has no instances: its token needs to read the service \
                         and its nodes"
                );
                let Some(pause) = instances.hide() else { return };
                tokio::time::sleep(pause).await;
            }
            Ok(answer) => {
                // A node that the token may not read has not left.
                let left = match answer.is_filtered {
                    true => BTreeSet::new(),
                    false => {
                        left_nodes(instances.missing_nodes(&answer.body), datacenter, api).await
                    }
                };
                match instances.take_over(&answer.body, &left) {
                    Some(pause) => tokio::time::sleep(pause).await,
                    None => return,
                }
            }
            Err(error) if error.status() == Some(403) => {
                tracing::error!(
                    watch = runner.plan().target, %error,
                    "a load balancer has no instances: its token is refused. Set a valid one \
                     (on an agent, the dns token)"
                );
                if instances.hide().is_none() {
                    return;
                }
            }
            // The last known instances stay.
            Err(error) => tracing::warn!(
                watch = runner.plan().target, %error,
                "a load balancer cannot read its instances; it uses the last known ones"
            ),
        }
    }
}

/// Returns the given nodes that have left the cluster. If the agent does not answer, it may be
/// about to stop, and its own node among them.
async fn left_nodes(
    nodes: BTreeSet<String>,
    datacenter: &str,
    api: &dyn AgentApi,
) -> BTreeSet<String> {
    let mut left = BTreeSet::new();
    for node in nodes {
        let answer = api.fetch(tribune_watch::node_target(&node, datacenter)).await;
        let is_there =
            answer.is_ok_and(|found| found.status == 200 && found.body.trim_ascii() != b"null");
        if !is_there {
            left.insert(node);
        }
    }
    left
}
