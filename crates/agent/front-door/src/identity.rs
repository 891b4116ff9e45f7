//! Keeps the balancer's own certificate for the mesh, and the mesh's roots, up to date.
//! Invariant: a failure keeps the last ones.

use std::sync::Arc;

use serde_json::Map;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_base::task::boxed;
use tribune_sidecar::caller::{Caller, CallerError};
use tribune_watch::{PlanError, Runner, WatchPlan};

use crate::agent_api::{AgentApi, Denial, PAUSE_MAX};

/// It is kept across reloads while the service is the same.
pub(crate) struct Identity {
    pub service: String,
    pub caller: Arc<Caller>,
    /// Of the certificate, and of the roots.
    states: [watch::Sender<FetchState>; 2],
    _followers: JoinSet<()>,
}

#[derive(Default)]
struct FetchState {
    has_answer: bool,
    /// Why the last attempt has failed.
    error: Option<String>,
    denial: Option<Denial>,
}

type Setter = fn(&Caller, &[u8]) -> Result<(), CallerError>;

impl Identity {
    /// # Errors
    /// If the name cannot be part of a path.
    pub fn start(service: &str, api: &Arc<dyn AgentApi>) -> Result<Identity, PlanError> {
        let plan = |keys: &[(&str, &str)]| {
            let keys = keys
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).into()));
            WatchPlan::parse(Map::from_iter(keys))
        };
        let leaf = plan(&[("type", "connect_leaf"), ("service", service)])?;
        let roots = plan(&[("type", "connect_roots")])?;
        let caller = Caller::new(service);
        let mut followers = JoinSet::new();
        let states = <[watch::Sender<FetchState>; 2]>::default();
        let parts = [
            (leaf, Caller::set_leaf as Setter),
            (roots, Caller::set_roots),
        ];
        for ((plan, set), state) in parts.into_iter().zip(states.clone()) {
            followers.spawn(boxed(follow(plan, api.clone(), caller.clone(), set, state)));
        }
        Ok(Identity {
            service: service.to_owned(),
            caller,
            states,
            _followers: followers,
        })
    }

    /// What a client is told while no call into the mesh can work.
    pub fn refusal(&self) -> Option<&'static str> {
        let mut states = self.states.iter().map(watch::Sender::borrow);
        states.find(|state| !state.has_answer).map(|state| match state.denial {
            Some(Denial::Token) => {
                "the load balancer has no certificate for the mesh: its token needs service:write \
                 on mesh_service"
            }
            _ => "the load balancer has no certificate for the mesh yet; see `tribune lb routes`",
        })
    }

    /// Why its certificates are missing or cannot be renewed, for an operator.
    pub fn problem(&self) -> Option<String> {
        let of_state = |state: &watch::Sender<FetchState>| {
            let state = state.borrow();
            let advice = advice(state.denial, &format!("mesh_service {:?}", self.service));
            let error = state.error.as_ref()?;
            Some(format!(
                "the balancer cannot get its certificates for the mesh{advice} ({error})"
            ))
        };
        self.states
            .iter()
            .find_map(of_state)
            .or_else(|| self.refusal().map(|_| WAITING.to_owned()))
    }
}

const WAITING: &str = "the balancer is waiting for its certificates for the mesh";

async fn follow(
    plan: WatchPlan,
    api: Arc<dyn AgentApi>,
    caller: Arc<Caller>,
    set: Setter,
    state: watch::Sender<FetchState>,
) {
    let mut runner = Runner::new(plan).with_pause_max(PAUSE_MAX);
    let mut is_failing = false;
    loop {
        let answer = runner
            .next_answer(|target| api.fetch_identity(target))
            .await;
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
            let advice = advice(denial, "mesh_service");
            tracing::warn!(
                watch = runner.plan().target, %error,
                "a load balancer cannot get its certificates for the mesh{advice}"
            );
        }
        is_failing = failure.is_some();
        state.send_modify(|state| {
            state.has_answer |= !is_failing;
            state.error = failure.as_ref().map(ToString::to_string);
            state.denial = denial;
        });
    }
}

fn advice(denial: Option<Denial>, service: &str) -> String {
    match denial {
        Some(blocked @ Denial::BlockedEndpoint) => format!(": {blocked}"),
        Some(Denial::Token) => {
            format!(". Its token (on an agent, the agent token) needs service:write on {service}")
        }
        None => String::new(),
    }
}
