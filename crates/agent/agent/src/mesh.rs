//! The agent's own work for the mesh: it runs sidecars, and writes the entries of its files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::{Task, boxed};
use tribune_cluster::server_call::MeshCall;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::ListenAddress;
use tribune_http_api::mesh::follow;
use tribune_http_api::mesh::follow::Proxy;
use tribune_http_api::{Api, ApiHandle};
use tribune_http_endpoints::mesh::proxy::accept;
use tribune_local_services::Local;
use tribune_mesh::entry;
use tribune_mesh::plan::{Report, Update};
use tribune_mesh::write::EntryWrite;
use tribune_pki::built_in::Lifetimes;
use tribune_server::mesh::{MeshSettings, MeshState};
use tribune_server::{Server, copies};
use tribune_sidecar::Options;
use tribune_state::Caller;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The changes of registrations are taken together for this time.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// An agent that stops gives the requests of its sidecars this long.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);
/// An entry that cannot be written is tried again after this time.
const BOOTSTRAP_PAUSE: Duration = Duration::from_secs(30);

pub fn server_state(config: &RuntimeConfig) -> MeshState {
    let RuntimeConfig { node, security, ca, .. } = config;
    MeshState::new(MeshSettings {
        is_enabled: security.connect_enabled,
        denies_by_default: match &*security.default_intention_policy {
            "" => security.acl_enabled && security.acl_default_policy == "deny",
            policy => policy == "deny",
        },
        datacenter: node.datacenter.clone(),
        lifetimes: Lifetimes { root: ca.root_ttl, leaf: ca.leaf_ttl },
    })
}

/// Runs a proxy for each sidecar of the agent, with the token of its registration.
pub async fn run_sidecars(api: Arc<Api>, local: Local) {
    let (mut changes, mut tokens) = (local.changed(), api.security.access.tokens.subscribe());
    let (mut running, mut proxies) = (BTreeMap::<String, Sidecar>::new(), JoinSet::new());
    while !api.lifecycle.ending.is_cancelled() {
        let mut earlier = std::mem::take(&mut running);
        for registration in local.registrations().await {
            let Some(row) = registration.service.filter(|row| row.kind == "connect-proxy") else {
                continue;
            };
            let id = row.id.to_string();
            running.entry(id.clone()).or_insert_with(|| {
                let sidecar = earlier.remove(&id).unwrap_or_else(|| {
                    Sidecar::start(&api, id, &registration.caller, &mut proxies)
                });
                sidecar.token.send_if_modified(|token| {
                    std::mem::replace(token, registration.caller) != *token
                });
                sidecar
            });
        }
        drop(earlier);
        while proxies.try_join_next().is_some() {}
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            Ok(()) = changes.changed() => {}
            Ok(()) = tokens.changed() => {}
            // A registration with another token changes no row.
            () = sleep(RETRY_PAUSE * 10) => {}
            () = api.lifecycle.ending.cancelled() => {}
        }
    }
    drop(running);
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, proxies.join_all()).await;
}

/// The proxy ends when this is dropped.
struct Sidecar {
    token: tokio::sync::watch::Sender<Caller>,
    _updates: AbortOnDropHandle<()>,
}

impl Sidecar {
    fn start(api: &Arc<Api>, id: String, caller: &Caller, proxies: &mut JoinSet<()>) -> Sidecar {
        let ((token, mut tokens), (sender, updates)) =
            (tokio::sync::watch::channel(caller.clone()), mpsc::channel(1));
        let (api, of_reports) = (api.clone(), (api.clone(), tokens.clone()));
        let report = move |report: Report| -> Task {
            let sent = accept(of_reports.0.clone(), of_reports.1.borrow().clone(), report);
            boxed(async { drop(sent.await) })
        };
        proxies.spawn(tribune_sidecar::run(
            Options { id: id.clone(), threads: 1, is_in_agent: true },
            updates,
            Box::new(report),
        ));
        let follow = boxed(async move {
            loop {
                let caller = tokens.borrow_and_update().clone();
                tokio::select! {
                    () = pass_updates(&api, caller, &id, &sender) => {}
                    Ok(()) = tokens.changed() => {}
                }
            }
        });
        Sidecar { token, _updates: AbortOnDropHandle::new(tokio::spawn(follow)) }
    }
}

async fn pass_updates(api: &Arc<Api>, caller: Caller, id: &str, sender: &mpsc::Sender<Update>) {
    let mut last_error = None;
    loop {
        match follow::start(api.clone(), caller.clone(), Proxy::Registered(id.to_owned())).await {
            Ok(mut updates) => {
                while let Some(mut update) = updates.recv().await {
                    if let Update::Plan(plan) = &mut update {
                        plan.close_routes_to(&api_ports(&api.config));
                    }
                    let _ = sender.send(update).await;
                }
            }
            Err(error) if last_error.as_ref() == Some(&error) => {}
            Err(error) => {
                drop(sender.send(Update::Problem(last_error.insert(error).to_string())).await)
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn api_ports(config: &RuntimeConfig) -> Vec<u16> {
    let port = |it: &ListenAddress| match it {
        ListenAddress::Tcp(address) => Some(address.port()),
        ListenAddress::Unix(_) => None,
    };
    let network = &config.network;
    [&network.http, &network.https, &network.grpc, &network.grpc_tls]
        .into_iter()
        .flatten()
        .filter_map(port)
        .collect()
}

/// A leader writes the missing entries of `config_entries.bootstrap`: once, and after a reload.
pub async fn bootstrap_entries(server: Server, handle: Arc<ApiHandle>) {
    let mut config = handle.config();
    loop {
        let mut rows = Vec::new();
        for (number, sent) in
            config.borrow_and_update().bootstrap_entries.expose().iter().enumerate()
        {
            match entry::decode(sent) {
                Ok(row) => rows.push(row),
                Err(why) => {
                    tracing::error!(number, why, "an entry of config_entries.bootstrap is invalid");
                    rows.extend(denial_for(sent));
                }
            }
        }
        for row in &rows {
            for why in entry::support::warnings(row) {
                tracing::warn!(kind = row.kind, name = row.name, "config_entries.bootstrap: {why}");
            }
        }
        let (api, is_needed) = (handle.api(), !rows.is_empty());
        let is_primary = api.config.node.primary_datacenter == api.config.node.datacenter;
        if is_needed && !is_primary {
            tracing::warn!("config_entries.bootstrap has an effect only in the primary datacenter");
        }
        let write = async {
            write_missing(&server, &api, rows).await;
            std::future::pending().await
        };
        tokio::select! {
            () = write, if is_needed && is_primary => {}
            changed = config.changed() => if changed.is_err() { return },
        }
    }
}

/// What stands in for invalid intentions, which may have been meant to deny.
fn denial_for(sent: &Value) -> Option<tribune_mesh::EntryRow> {
    let field = |name| sent.as_object()?.iter().find(|it| it.0.eq_ignore_ascii_case(name));
    let (kind, name) = (field("Kind")?.1, field("Name")?.1);
    let why = "Its entry in config_entries.bootstrap is invalid";
    let all = json!({ "Name": "*", "Action": "deny", "Description": why });
    let row = entry::decode(&json!({ "Kind": kind, "Name": name, "Sources": [all] })).ok()?;
    tracing::error!(
        service = row.name,
        "unless the service already has intentions, all its callers are denied: fix its entry in \
         config_entries.bootstrap, and apply it with `config write`"
    );
    Some(row)
}

/// An entry may depend on a later one, so the rounds go on while any succeeds.
async fn write_missing(server: &Server, api: &Api, mut rows: Vec<tribune_mesh::EntryRow>) {
    while !rows.is_empty() {
        // After a promotion, the files may still name this datacenter as the primary.
        while !api.cluster.status().is_leader || !copies::is_primary(server) {
            sleep(SCAN_PAUSE).await;
        }
        let (count, mut errors) = (rows.len(), Vec::new());
        for row in std::mem::take(&mut rows) {
            let write = MeshCall::Write(EntryWrite::Put { json: row.json.clone(), cas: Some(0) });
            if let Err(error) = tribune_http_api::mesh::call(api, &Caller::Server, write).await {
                errors.push(format!("{}/{}: {error}", row.kind, row.name));
                rows.push(row);
            }
        }
        if rows.len() == count {
            tracing::error!(
                why = errors.join("; "),
                "cannot write config_entries.bootstrap: the leader will retry"
            );
            sleep(BOOTSTRAP_PAUSE).await;
        }
    }
}
