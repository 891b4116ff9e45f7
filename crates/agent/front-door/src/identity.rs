//! Keeps the balancer's own certificate for the mesh, and the mesh's roots, up to date.
//! Invariant: a failure keeps the last ones.

use std::sync::Arc;

use serde_json::Map;
use tokio::task::JoinSet;
use tribune_base::task::boxed;
use tribune_sidecar::caller::{Caller, CallerError};
use tribune_watch::{PlanError, Runner, WatchPlan};

use crate::agent_api::{AgentApi, Denial, PAUSE_MAX};

/// It is kept across reloads while the service is the same.
pub(crate) struct Identity {
    pub service: String,
    pub caller: Arc<Caller>,
    _followers: JoinSet<()>,
}

type Setter = fn(&Caller, &[u8]) -> Result<(), CallerError>;

impl Identity {
    /// # Errors
    /// If the name cannot be part of a path.
    pub fn start(service: &str, api: &Arc<dyn AgentApi>) -> Result<Identity, PlanError> {
        let plan = |keys: &[(&str, &str)]| {
            let keys = keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).into()));
            WatchPlan::parse(Map::from_iter(keys))
        };
        let leaf = plan(&[("type", "connect_leaf"), ("service", service)])?;
        let roots = plan(&[("type", "connect_roots")])?;
        let (caller, mut followers) = (Caller::new(service), JoinSet::new());
        for (plan, set) in [(leaf, Caller::set_leaf as Setter), (roots, Caller::set_roots)] {
            followers.spawn(boxed(follow(plan, api.clone(), caller.clone(), set)));
        }
        Ok(Identity { service: service.to_owned(), caller, _followers: followers })
    }
}

async fn follow(plan: WatchPlan, api: Arc<dyn AgentApi>, caller: Arc<Caller>, set: Setter) {
    let (mut runner, mut is_failing) = (Runner::new(plan).with_pause_max(PAUSE_MAX), false);
    loop {
        let answer = runner.next_answer(|target| api.fetch_identity(target)).await;
        let denial = answer.as_ref().err().and_then(Denial::of);
        let failure: Option<tribune_base::Failure> = match answer {
            Ok(answer) => set(&caller, &answer.body).err().map(Into::into),
            Err(error) => {
                // An agent that has restarted counts from the start.
                runner.restart();
                tokio::time::sleep(PAUSE_MAX).await;
                Some(error.into())
            }
        };
        if let Some(error) = failure.as_ref().filter(|_| !is_failing) {
            let advice = match denial {
                Some(blocked @ Denial::BlockedEndpoint) => format!(": {blocked}"),
                Some(Denial::Token) => ". Its token (on an agent, the agent token) needs \
                                        service:write on mesh_service"
                    .to_owned(),
                None => String::new(),
            };
            tracing::warn!(
                watch = runner.plan().target, %error,
                "a load balancer cannot get its certificates for the mesh{advice}"
            );
        }
        is_failing = failure.is_some();
    }
}
