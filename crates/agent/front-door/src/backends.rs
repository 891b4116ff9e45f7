//! Follows the backends that do not get their instances from the tags' stream: those of the
//! settings, and those in the mesh. Each has a blocking query.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_base::task::boxed;
use tribune_edge::{Edge, Feed, Source};
use tribune_watch::{PlanError, WatchPlan};

use crate::agent_api::AgentApi;
use crate::identity::Identity;
use crate::instances::{self, InstanceSink};

type Identities = watch::Receiver<Option<Arc<Identity>>>;

/// Never returns.
pub(crate) async fn follow_all(edge: Edge, api: Arc<dyn AgentApi>, identities: Identities) {
    let mut followers = JoinSet::new();
    loop {
        let (feed, api, identities) = (edge.next_feed().await, api.clone(), identities.clone());
        while followers.try_join_next().is_some() {}
        followers.spawn(boxed(async move {
            tokio::select! {
                () = feed.unused() => {}
                () = follow(&feed, &*api, identities) => {}
            }
        }));
    }
}

async fn follow(feed: &Feed, api: &dyn AgentApi, identities: Identities) {
    let source = feed.source();
    if source.is_mesh {
        // A handshake without a certificate would eject the instance.
        wait_for_certificate(identities).await;
    }
    match plan(source) {
        Ok(plan) => instances::follow(plan, &source.datacenter, api, feed).await,
        Err(error) => tracing::warn!(
            service = source.service, %error,
            "a load balancer has no instances: its settings are not valid"
        ),
    }
}

async fn wait_for_certificate(mut identities: Identities) {
    loop {
        let Some(identity) = identities.borrow_and_update().clone() else { return };
        tokio::select! {
            () = identity.caller.ready() => return,
            Ok(()) = identities.changed() => {}
        }
    }
}

fn plan(source: &Source) -> Result<WatchPlan, PlanError> {
    let keys: [(&str, Value); 5] = [
        ("type", "service".into()),
        ("service", source.service.as_str().into()),
        ("tag", source.tags.clone().into()),
        ("filter", source.filter.as_str().into()),
        ("datacenter", source.datacenter.as_str().into()),
    ];
    let mut plan = WatchPlan::parse(Map::from_iter(keys.map(|(key, value)| (key.into(), value))))?;
    if source.is_mesh {
        plan.target = plan.target.replacen("/health/service/", "/health/connect/", 1);
    }
    Ok(plan)
}

impl InstanceSink for Feed {
    fn missing_nodes(&self, answer: &[u8]) -> BTreeSet<String> {
        Feed::missing_nodes(self, answer)
    }

    fn take_over(&self, answer: &[u8], left: &BTreeSet<String>) -> Option<Duration> {
        Feed::take_over(self, answer, left)
    }

    fn hide(&self) -> Option<Duration> {
        Feed::hide(self)
    }
}
