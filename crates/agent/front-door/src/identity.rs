//! Keeps the balancer's own mesh certificate, and the mesh's CA roots, up to date.
//!
//! Two tasks watch the agent, one for the certificate and one for the roots. Each stores what it
//! fetches in the `Caller`, and publishes a `FetchState` that says whether the fetch works.
//!
//! Invariant: after a failure, the last certificate and roots stay in use.

use std::sync::Arc;

use serde_json::Map;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_base::task::boxed;
use tribune_sidecar::caller::{Caller, CallerError};
use tribune_watch::{PlanError, Runner, WatchPlan};

use crate::agent_api::{AgentApi, Denial, PAUSE_MAX};

/// The balancer's identity in the service mesh. It survives reloads that keep the service name.
pub(crate) struct Identity {
    pub service: String,
    /// Holds the certificate and the roots with which the balancer calls services in the mesh.
    pub caller: Arc<Caller>,
    /// The state of fetching the leaf certificate, and that of fetching the CA roots.
    states: [watch::Sender<FetchState>; 2],
    _followers: JoinSet<()>,
}

#[derive(Default)]
struct FetchState {
    /// True once the data (the mesh certificate or the CA roots) has been fetched successfully at
    /// least once.
    has_succeeded: bool,
    /// The error of the last request for the mesh certificate or the CA roots, if it failed.
    error: Option<String>,
    /// If the agent answered the last request for the certificate or the CA roots with status 403,
    /// the reason for that.
    denial: Option<Denial>,
}

/// A function that takes the body of an HTTP response from the agent, which holds either a mesh
/// certificate or the CA roots. It installs them in `Caller`, the TLS identity with which the load
/// balancer connects to services in the mesh.
type Setter = fn(&Caller, &[u8]) -> Result<(), CallerError>;

impl Identity {
    /// Starts the tasks that fetch the certificate of `service` and the CA roots.
    ///
    /// # Errors
    /// If the service name cannot be part of a URL path.
    pub fn start(service: &str, api: &Arc<dyn AgentApi>) -> Result<Identity, PlanError> {
        let plan = |keys: &[(&str, &str)]| {
            let keys = keys
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).into()));
            WatchPlan::parse(keys.collect::<Map<_, _>>())
        };
        let leaf = plan(&[("type", "connect_leaf"), ("service", service)])?;
        let roots = plan(&[("type", "connect_roots")])?;
        let caller = Caller::new(service);
        let mut followers = JoinSet::new();
        let leaf_state = watch::Sender::<FetchState>::default();
        let roots_state = watch::Sender::<FetchState>::default();
        followers.spawn(boxed(follow(
            leaf,
            api.clone(),
            caller.clone(),
            Caller::set_leaf,
            leaf_state.clone(),
        )));
        followers.spawn(boxed(follow(
            roots,
            api.clone(),
            caller.clone(),
            Caller::set_roots,
            roots_state.clone(),
        )));
        Ok(Identity {
            service: service.to_owned(),
            caller,
            states: [leaf_state, roots_state],
            _followers: followers,
        })
    }

    /// Returns the error message for clients if the load balancer lacks its mesh certificate or the
    /// CA roots. It cannot call services in the mesh until it has both.
    pub fn refusal(&self) -> Option<&'static str> {
        let mut states = self.states.iter().map(watch::Sender::borrow);
        let missing = states.find(|state| !state.has_succeeded)?;
        let message = match missing.denial {
            Some(Denial::Token) => {
                "the load balancer has no certificate for the mesh: its token needs service:write \
                 on mesh_service"
            }
            _ => "the load balancer has no certificate for the mesh yet; see `tribune lb routes`",
        };
        Some(message)
    }

    /// Tells an operator why the mesh certificates are missing or cannot be renewed.
    pub fn problem(&self) -> Option<String> {
        for state in &self.states {
            let state = state.borrow();
            if let Some(error) = &state.error {
                let advice = advice(state.denial, &format!("mesh_service {:?}", self.service));
                return Some(format!(
                    "the balancer cannot get its certificates for the mesh{advice} ({error})"
                ));
            }
        }
        let is_waiting = self.refusal().is_some();
        is_waiting.then(|| WAITING.to_owned())
    }
}

const WAITING: &str = "the balancer is waiting for its certificates for the mesh";

/// Runs the watch `plan` forever. Passes each response to `set`, and reports in `state` how the
/// last attempt went.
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
                // Start again without a blocking query index. The agent may have restarted and
                // reset its indexes, so waiting on the old index could miss a change.
                runner.restart();
                tokio::time::sleep(PAUSE_MAX).await;
                Some(error.into())
            }
        };
        if !is_failing && let Some(error) = &failure {
            let advice = advice(denial, "mesh_service");
            tracing::warn!(
                watch = runner.plan().target, %error,
                "a load balancer cannot get its certificates for the mesh{advice}"
            );
        }
        is_failing = failure.is_some();
        state.send_modify(|state| {
            if !is_failing {
                state.has_succeeded = true;
            }
            state.error = failure.as_ref().map(ToString::to_string);
            state.denial = denial;
        });
    }
}

/// Returns a suffix for an error message that says how to fix `denial`, or nothing if there is
/// none.
fn advice(denial: Option<Denial>, service: &str) -> String {
    match denial {
        Some(blocked @ Denial::BlockedEndpoint) => format!(": {blocked}"),
        Some(Denial::Token) => {
            format!(". Its token (on an agent, the agent token) needs service:write on {service}")
        }
        None => String::new(),
    }
}
