//! The agent's own work for the mesh: the settings of its server, and the sidecars that it runs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::{Task, boxed};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::ListenAddress;
use tribune_http_api::Api;
use tribune_http_endpoints::mesh::proxy::accept;
use tribune_local_services::Local;
use tribune_mesh_control::feed::{self, CurrentToken, ProxyRequest};
use tribune_mesh_control::memory::{self, Holder, OverBudget, Reservation};
use tribune_mesh_control::{ControlError, roster};
use tribune_mesh_model::plan::Plan;
use tribune_mesh_model::stream::{Report, Update};
use tribune_mesh_rules::request::{intention_regex_bytes, route_regex_bytes};
use tribune_pki::built_in::Lifetimes;
use tribune_replica::agents::ENVOY;
use tribune_server::mesh::{MeshSettings, MeshState};
use tribune_sidecar::Options;
use tribune_state::Caller;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The changes of registrations are taken together for this time.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// An Envoy that reconnects in between changes no tag.
const ENVOY_INTERVAL: Duration = Duration::from_secs(5);
/// An agent that stops gives the requests of its sidecars this long.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);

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

/// Reads the list of proxies of the last run, and returns the task that keeps it current.
pub async fn restore_roster(api: Arc<Api>, local: Local) -> Task {
    let data_dir = api.config.role.data_dir.as_deref();
    boxed(roster::restore(api.caches.mesh.clone(), local, data_dir).await)
}

/// Tells the gossip pool while this agent serves an Envoy. Nobody counts its calls, so the servers
/// must not call them well.
pub async fn announce_envoy(api: Arc<Api>) {
    let network = &api.config.network;
    if network.grpc.is_empty() && network.grpc_tls.is_empty() {
        return;
    }
    loop {
        let has_envoy = api.monitoring.xds.has_proxy();
        if api
            .membership
            .lan
            .set_tags([(ENVOY, has_envoy.then_some("1"))])
            .await
            .is_err()
        {
            return;
        }
        sleep(ENVOY_INTERVAL).await;
    }
}

/// Runs a proxy for each sidecar of the agent, with the token of its registration.
pub async fn run_sidecars(api: Arc<Api>, local: Local) {
    let mut changes = local.changed();
    let mut tokens = api.security.access.tokens.subscribe();
    let mut running = HashMap::<String, Sidecar>::new();
    let mut proxies = JoinSet::new();
    while !api.lifecycle.ending.is_cancelled() {
        running.retain(|_, sidecar| !sidecar.updates.is_finished());
        for registration in local.registrations().await {
            let Some(row) = registration
                .service
                .filter(|row| row.kind == "connect-proxy")
            else {
                continue;
            };
            let id = row.id.to_string();
            let start = || Sidecar::start(&api, id.clone(), &registration.caller, &mut proxies);
            running
                .entry(id.clone())
                .or_insert_with(start)
                .token
                .send_replace(registration.caller);
        }
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            Ok(()) = changes.changed() => {}
            Ok(()) = tokens.changed() => {}
            Some(_) = proxies.join_next() => {}
            // A registration with another token changes no row.
            () = sleep(RETRY_PAUSE * 10) => {}
            () = api.lifecycle.ending.cancelled() => {}
        }
    }
    drop(running);
    let _ = timeout(DRAIN_TIME_MAX, proxies.join_all()).await;
}

/// The proxy ends when this is dropped. Without its service, it ends by itself.
struct Sidecar {
    token: tokio::sync::watch::Sender<Caller>,
    updates: AbortOnDropHandle<()>,
}

impl Sidecar {
    fn start(api: &Arc<Api>, id: String, caller: &Caller, proxies: &mut JoinSet<()>) -> Sidecar {
        let (token, tokens) = tokio::sync::watch::channel(caller.clone());
        let (sender, updates) = mpsc::channel(1);
        let api = api.clone();
        let report = {
            let api = api.clone();
            let tokens = tokens.clone();
            move |report: Report| -> Task {
                let sent = accept(api.clone(), tokens.borrow().clone(), report);
                boxed(async { drop(sent.await) })
            }
        };
        let traces = tribune_sidecar::traces::of_agent();
        proxies.spawn(tribune_sidecar::run(
            Options {
                id: id.clone(),
                threads: 1,
                is_in_agent: true,
                public_tls: None,
                traces,
            },
            updates,
            Box::new(report),
        ));
        let follow = boxed(async move {
            tokio::select! {
                () = pass_updates(api, id, Arc::new(move || tokens.borrow().clone()), &sender) => {}
                () = sender.closed() => {}
            }
        });
        Sidecar {
            token,
            updates: AbortOnDropHandle::new(tokio::spawn(follow)),
        }
    }
}

async fn pass_updates(
    api: Arc<Api>,
    id: String,
    token: CurrentToken,
    sender: &mpsc::Sender<Update>,
) {
    let mut last_error = None;
    let mut is_running = false;
    let Ok(reservation) = memory::reserve(Holder::Proxy, 0) else {
        return;
    };
    let mut memory = SidecarMemory {
        reservation,
        route_bytes: 0,
        wanted_bytes: None,
    };
    loop {
        let request = ProxyRequest {
            caller: token(),
            next_caller: Some(token.clone()),
            is_running,
            confirms_plans: true,
        };
        match feed::of_registered(api.mesh(), id.clone(), request).await {
            Ok(mut updates) => {
                is_running = true;
                // A new feed sends all that the proxy has had to ignore.
                while !memory.recover() {
                    let next = timeout(RETRY_PAUSE * 10, updates.recv());
                    let Ok(update) = next.await else { continue };
                    let Some(mut update) = update else { break };
                    if let Update::Plan(plan) = &mut update {
                        plan.close_routes_to(&api_ports(&api.config));
                        if let Err(why) = memory.fit(plan) {
                            let why = format!("it gets only intentions, because {why}");
                            let _ = sender.send(Update::Problem(why)).await;
                        }
                    }
                    let _ = sender.send(update).await;
                }
            }
            Err(ControlError::UnknownProxy(_)) => return,
            Err(error) if last_error.as_ref() == Some(&error) => {}
            Err(error) => drop(
                sender
                    .send(Update::Problem(last_error.insert(error).to_string()))
                    .await,
            ),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// A proxy compiles the regular expressions of its plan, and has a thread for each listener.
struct SidecarMemory {
    reservation: Reservation,
    /// For the routes and listeners that it has, which a partial plan leaves in place.
    route_bytes: usize,
    /// For the newest whole plan, from the time when one did not fit.
    wanted_bytes: Option<usize>,
}

impl SidecarMemory {
    /// Reserves the memory for a plan. After an error, only the intentions of the plan are left.
    fn fit(&mut self, plan: &mut Plan) -> Result<(), OverBudget> {
        let intention_bytes = intention_regex_bytes(plan);
        let mut result = Ok(());
        if !plan.is_partial {
            let thread_bytes =
                plan.listeners.len() * tribune_os::machine::allowance::thread_bytes();
            let route_bytes = route_regex_bytes(plan) + thread_bytes;
            result = self.reservation.resize(route_bytes + intention_bytes);
            if result.is_err() || self.wanted_bytes.is_some() {
                self.wanted_bytes = Some(route_bytes + intention_bytes);
            }
            if result.is_ok() {
                self.route_bytes = route_bytes;
                return result;
            }
            plan.make_partial();
            // The proxy must not confirm it.
            plan.version = 0;
        }
        if !self
            .reservation
            .overdraw(self.route_bytes + intention_bytes)
            && intention_bytes > 0
        {
            plan.deny_for_lack_of_memory();
            _ = self.reservation.overdraw(self.route_bytes);
        }
        result
    }

    /// True once, when there is room again for the whole plan.
    fn recover(&mut self) -> bool {
        self.wanted_bytes
            .take_if(|bytes| self.reservation.resize(*bytes).is_ok())
            .is_some()
    }
}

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
