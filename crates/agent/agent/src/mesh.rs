//! The agent's own work for the mesh: the settings of its server, and the sidecars that it runs.
//!
//! Each sidecar is two tasks: the proxy itself, and one that subscribes to the proxy's
//! configuration (its plan) and forwards the updates.
//!
//! Plans count against a memory budget. If a plan does not fit, the proxy gets only its intentions,
//! the rules for who may call the service, and is then *behind*. Once the whole plan fits, the
//! sidecar catches up by subscribing again, which resends everything.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::{Task, boxed};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::ListenAddress;
use tribune_http_api::Api;
use tribune_http_endpoints::mesh::proxy::accept;
use tribune_local_services::Local;
use tribune_mesh_control::memory::{self, Holder, OverBudget, Reservation};
use tribune_mesh_control::updater::{self, CurrentToken, ProxyRequest, Updates};
use tribune_mesh_control::{ControlError, roster};
use tribune_mesh_model::plan::Plan;
use tribune_mesh_model::stream::{Report, Update};
use tribune_mesh_rules::http_matching::{intention_regex_bytes, route_regex_bytes};
use tribune_pki::built_in::Lifetimes;
use tribune_replica::agents::ENVOY;
use tribune_server::mesh::{MeshSettings, MeshState};
use tribune_sidecar::Options;
use tribune_state::Caller;

/// The pause before a sidecar subscribes to its plan again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often to poll for two changes that send no notification. A service may have a new token, or
/// a sidecar's plan may fit into the memory budget after it was too large.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum time between two scans for sidecars, so that a burst of registrations causes one.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// How often the agent updates the gossip tag `envoy`, which says that an Envoy proxy is connected
/// to it. If Envoy disconnects and reconnects between two updates, the tag does not change.
const ENVOY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stopping agent waits for its sidecars to finish their requests.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);
/// If a proxy's configuration (its plan) does not fit into the memory budget, the proxy gets only
/// the intentions from it, under this version number. With the real version number, the proxy would
/// report that it has applied the whole plan.
const NO_PLAN_VERSION: u64 = 0;

pub fn server_state(config: &RuntimeConfig) -> MeshState {
    let RuntimeConfig {
        node, security, ca, ..
    } = config;
    MeshState::new(MeshSettings {
        is_enabled: security.connect_enabled,
        denies_by_default: match &*security.default_intention_policy {
            "" => security.acl_enabled && security.acl_default_policy == "deny",
            policy => policy == "deny",
        },
        datacenter: node.datacenter.clone(),
        domain: config.dns.domain.clone(),
        lifetimes: Lifetimes {
            root: ca.root_ttl,
            leaf: ca.leaf_ttl,
        },
    })
}

/// Restores the list of proxies from the agent's last run, and returns the task that keeps the list
/// up to date.
pub async fn restore_roster(api: Arc<Api>, local: Local) -> Task {
    let data_dir = api.config.role.data_dir.as_deref();
    let outcomes = api.monitoring.outcomes.clone();
    boxed(roster::restore(api.caches.mesh.clone(), local, outcomes, data_dir).await)
}

/// Sets the gossip tag `envoy` while an Envoy proxy is connected to this agent.
///
/// Tribune cannot count the requests that pass through Envoy. The tag tells the servers that their
/// counts are incomplete, so that they do not mistake a lack of counted errors for healthy traffic.
pub async fn announce_envoy(api: Arc<Api>) {
    let network = &api.config.network;
    if network.grpc.is_empty() && network.grpc_tls.is_empty() {
        return;
    }
    loop {
        let has_envoy = api.monitoring.xds.has_proxy();
        let tags = [(ENVOY, has_envoy.then_some("1"))];
        if api.membership.lan.set_tags(tags).await.is_err() {
            return;
        }
        sleep(ENVOY_INTERVAL).await;
    }
}

/// Runs a proxy for each sidecar of the agent, with the token of its registration.
pub async fn run_sidecars(api: Arc<Api>, local: Local) {
    let mut changes = local.changed();
    let mut agent_tokens = api.security.access.tokens.subscribe();
    let mut running = HashMap::<String, Sidecar>::new();
    let mut proxies = JoinSet::new();
    while !api.lifecycle.ending.is_cancelled() {
        // A sidecar's update task ends when its service is deregistered, or its proxy stops.
        running.retain(|_, sidecar| !sidecar.update_task.is_finished());
        for registration in local.registrations().await {
            let Some(row) = registration
                .service
                .filter(|row| row.kind == "connect-proxy")
            else {
                continue;
            };
            let id = row.id.to_string();
            let start = || Sidecar::start(&api, id.clone(), &registration.caller, &mut proxies);
            let sidecar = running.entry(id.clone()).or_insert_with(start);
            sidecar.token.send_replace(registration.caller);
        }
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            Ok(()) = changes.changed() => {}
            Ok(()) = agent_tokens.changed() => {}
            Some(_) = proxies.join_next() => {}
            // Also poll, because `changes` does not fire when a service is registered again with
            // only its token changed.
            () = sleep(POLL_INTERVAL) => {}
            () = api.lifecycle.ending.cancelled() => {}
        }
    }
    drop(running);
    let _ = timeout(DRAIN_TIME_MAX, proxies.join_all()).await;
}

/// A sidecar proxy that runs inside the agent. The proxy stops when this value is dropped, or when
/// its service is deregistered.
struct Sidecar {
    /// Tells the sidecar's tasks the token with which its service is currently registered.
    token: watch::Sender<Caller>,
    /// The task that forwards configuration updates to the proxy.
    update_task: AbortOnDropHandle<()>,
}

impl Sidecar {
    fn start(api: &Arc<Api>, id: String, caller: &Caller, proxies: &mut JoinSet<()>) -> Sidecar {
        let (token_sender, token_receiver) = watch::channel(caller.clone());
        let (update_sender, update_receiver) = mpsc::channel(1);
        let api = api.clone();
        let send_report = {
            let api = api.clone();
            let token_receiver = token_receiver.clone();
            move |report: Report| -> Task {
                let sent = accept(api.clone(), token_receiver.borrow().clone(), report);
                boxed(async { drop(sent.await) })
            }
        };
        let options = Options {
            id: id.clone(),
            threads: 1,
            is_in_agent: true,
            public_tls: None,
            traces: tribune_sidecar::traces::of_agent(),
        };
        proxies.spawn(tribune_sidecar::run(
            options,
            update_receiver,
            Box::new(send_report),
        ));

        let forwarding = boxed(async move {
            let current_token = Arc::new(move || token_receiver.borrow().clone());
            tokio::select! {
                () = forward_updates(api, id, current_token, &update_sender) => {}
                // The proxy has stopped.
                () = update_sender.closed() => {}
            }
        });
        Sidecar {
            token: token_sender,
            update_task: AbortOnDropHandle::new(tokio::spawn(forwarding)),
        }
    }
}

/// Subscribes to the configuration updates for the proxy `id`, and forwards them to `sender`.
/// Subscribes again after a failure. Returns when the proxy is no longer registered.
async fn forward_updates(
    api: Arc<Api>,
    id: String,
    token: CurrentToken,
    sender: &mpsc::Sender<Update>,
) {
    // The error of the last attempt to subscribe, or `None` if that succeeded. The proxy logs each
    // error that it is sent, so an error is not sent again if it equals this one.
    let mut last_reported_error = None;
    let mut has_subscribed = false;
    let Some(mut sidecar_memory) = SidecarMemory::empty() else {
        return;
    };
    loop {
        let request = ProxyRequest {
            caller: token(),
            // `token` is a function that returns the sidecar's current ACL token. The agent calls
            // it periodically, and authorizes the proxy afresh if the token has changed.
            next_caller: Some(token.clone()),
            // After its first subscription, the proxy may be handling traffic.
            is_running: has_subscribed,
            confirms_plans: true,
            answers_questions: true,
        };
        match updater::of_registered(api.mesh(), id.clone(), request).await {
            Ok(updates) => {
                has_subscribed = true;
                last_reported_error = None;
                forward_subscription(&api, updates, &mut sidecar_memory, sender).await;
            }
            Err(ControlError::UnknownProxy(_)) => return,
            Err(error) if last_reported_error.as_ref() == Some(&error) => {}
            Err(error) => {
                let problem = Update::Problem(error.to_string());
                last_reported_error = Some(error);
                let _ = sender.send(problem).await;
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Forwards the updates of a proxy's configuration from one subscription to the proxy, until the
/// subscription ends.
///
/// If a configuration exceeds the memory budget, the proxy gets only its intentions. Once the whole
/// configuration fits again, this function returns early, so that the caller subscribes again and
/// receives all of it.
async fn forward_subscription(
    api: &Api,
    mut updates: Updates,
    sidecar_memory: &mut SidecarMemory,
    sender: &mpsc::Sender<Update>,
) {
    loop {
        let must_resubscribe = sidecar_memory.reserve_for_catch_up();
        if must_resubscribe {
            return;
        }
        let mut update = match timeout(POLL_INTERVAL, updates.recv()).await {
            Ok(Some(update)) => update,
            // The subscription has ended.
            Ok(None) => return,
            Err(_timed_out) => continue,
        };
        if let Update::Plan(plan) = &mut update {
            // Callers in the mesh must not reach the agent's own API through the proxy.
            plan.close_routes_to(&api_ports(&api.config));
            if let Err(error) = sidecar_memory.fit(plan) {
                let problem = format!("it gets only intentions, because {error}");
                let _ = sender.send(Update::Problem(problem)).await;
            }
        }
        let _ = sender.send(update).await;
    }
}

/// The memory that one sidecar has reserved from the mesh's memory budget. The reservation pays for
/// the compiled regular expressions in the sidecar's plan, and for one thread per
/// listener.
struct SidecarMemory {
    reservation: Reservation,
    /// The bytes reserved for the regular expressions of the proxy's current routes, and for the
    /// threads of its listeners. An update of only the intentions leaves routes and listeners in
    /// place, so their memory must stay reserved.
    routing_bytes: usize,
    /// Set while the proxy's configuration is outdated, because an update exceeded the memory
    /// budget. It holds the bytes that the latest configuration needs. Once that many can be
    /// reserved, the sidecar requests the configuration again.
    catch_up_bytes: Option<usize>,
}

impl SidecarMemory {
    /// Starts with a reservation of zero bytes. Returns `None` if the budget refuses even that.
    fn empty() -> Option<SidecarMemory> {
        Some(SidecarMemory {
            reservation: memory::reserve(Holder::Proxy, 0).ok()?,
            routing_bytes: 0,
            catch_up_bytes: None,
        })
    }

    /// Reserves the memory for `plan`, a new configuration for the proxy.
    ///
    /// If `plan` exceeds the memory budget, this reduces it to an update of only the intentions,
    /// and returns an error. The caller should still apply the reduced `plan`, so that the proxy
    /// enforces the current rules on who may call the service.
    fn fit(&mut self, plan: &mut Plan) -> Result<(), OverBudget> {
        let intention_bytes = intention_regex_bytes(plan);
        if plan.is_partial {
            self.fit_intentions(plan, intention_bytes);
            return Ok(());
        }

        let thread_bytes = plan.listeners.len() * tribune_os::machine::allowance::thread_bytes();
        let routing_bytes = route_regex_bytes(plan) + thread_bytes;
        let plan_bytes = routing_bytes + intention_bytes;
        if let Err(error) = self.reservation.resize(plan_bytes) {
            self.catch_up_bytes = Some(plan_bytes);
            plan.make_partial();
            plan.version = NO_PLAN_VERSION;
            self.fit_intentions(plan, intention_bytes);
            return Err(error);
        }

        self.routing_bytes = routing_bytes;
        // `catch_up_bytes` is set if parts of an earlier configuration were dropped for lack of
        // memory. Keep it set, although `plan` fits into memory: the proxy still lacks those parts,
        // and only a new subscription sends them again.
        if self.catch_up_bytes.is_some() {
            self.catch_up_bytes = Some(plan_bytes);
        }
        Ok(())
    }

    /// Reserves the memory for the intentions in `plan`. They decide who may call the service, so
    /// they may exceed the memory budget by a quarter. If even that is not enough, this makes
    /// `plan` deny all callers, which is safer than keeping outdated intentions.
    fn fit_intentions(&mut self, plan: &mut Plan, intention_bytes: usize) {
        // Unlike `resize`, `overdraw` changes the reservation even if the new size does not fit.
        let intentions_fit = self
            .reservation
            .overdraw(self.routing_bytes + intention_bytes);
        // Denying all callers helps only if the intentions take up memory.
        if !intentions_fit && intention_bytes > 0 {
            plan.deny_for_lack_of_memory();
            // The intentions have been replaced by a denial of all callers, so their memory is not
            // needed. `overdraw` sets the total of reserved bytes, so this releases that memory.
            _ = self.reservation.overdraw(self.routing_bytes);
        }
    }

    /// Returns true if the proxy is behind, and the memory for its whole plan has now been
    /// reserved. The caller must then subscribe again, to get the plan resent.
    fn reserve_for_catch_up(&mut self) -> bool {
        let Some(bytes) = self.catch_up_bytes else {
            return false;
        };
        let plan_fits = self.reservation.resize(bytes).is_ok();
        if plan_fits {
            self.catch_up_bytes = None;
        }
        plan_fits
    }
}

/// Returns the TCP ports on which this agent serves its HTTP and gRPC APIs.
fn api_ports(config: &RuntimeConfig) -> Vec<u16> {
    let network = &config.network;
    [
        &network.http,
        &network.https,
        &network.grpc,
        &network.grpc_tls,
    ]
    .into_iter()
    .flatten()
    .filter_map(ListenAddress::tcp)
    .map(|address| address.port())
    .collect()
}
