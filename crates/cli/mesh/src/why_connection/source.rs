//! The first steps of `why connection`, on the side of the source, which is the calling service:
//! whether its proxies have a path to the destination, and to which targets that path leads. A
//! *target* is a service's instances in one datacenter.
//!
//! The path, a `CallPath`, is found by computing the proxy's configuration (its plan), as its agent
//! would. `find` tells apart three kinds of source: one that joins the mesh natively without a
//! proxy, one with sidecars, and an ingress gateway.

use std::collections::BTreeSet;

use tribune_api::health::CheckServiceNode;
use tribune_api::proxy::{ConnectProxy, Upstream};
use tribune_api::service::NodeService;
use tribune_cli_base::Failure;
use tribune_mesh_model::plan::SourceKind;
use tribune_mesh_model::{EntryTables, ProxyKind, Registration, kind};
use tribune_mesh_rules::gateway::GatewayService;
use tribune_mesh_rules::intention::Call;
use tribune_mesh_rules::proxy_plan::{self, CallPath, PlanInputs, check_upstream};
use tribune_sorted::SortedSet;

use super::catalog::{Catalog, failing_check, fault, no_sidecar};
use super::destination::target_name;
use super::{PassedStep, StepError};

/// The calling service, and the path that its calls take.
pub(super) struct Caller {
    /// The source's running sidecars, whose certificates a later step checks. The list is empty for
    /// a native service and for an ingress gateway, which have no sidecars.
    pub proxies: Vec<CheckServiceNode>,
    path: CallPath,
}

/// Finds the source's path to the destination. Returns `None` if the catalog does not show the
/// source as a member of the mesh.
pub(super) fn find(
    catalog: &Catalog,
    call: Call<'_>,
) -> Result<Option<PassedStep<Caller>>, StepError> {
    let instances: Vec<CheckServiceNode> = catalog.get("/v1/health/connect/", call.source, &[])?;
    if instances
        .iter()
        .any(|instance| instance.service.connect.native)
    {
        native(catalog, call).map(Some)
    } else if instances.iter().any(is_sidecar) {
        let sidecars = instances.into_iter().filter(is_sidecar).collect();
        with_sidecars(catalog, call, sidecars).map(Some)
    } else if catalog.entries.get(kind::INGRESS, call.source).is_some() {
        ingress(catalog, call).map(Some)
    } else {
        Ok(None)
    }
}

fn is_sidecar(instance: &CheckServiceNode) -> bool {
    ProxyKind::Sidecar.to_string() == instance.service.kind
}

/// Works out which targets a load balancer reaches when it calls a service in the mesh directly,
/// using its `mesh_service` setting. Load balancers ignore service routers, splitters and
/// resolvers, so no configuration entries are used here.
pub(super) fn direct_way(catalog: &Catalog, call: Call<'_>) -> Result<CallPath, StepError> {
    let inputs = PlanInputs {
        entries: &EntryTables::default(),
        ..catalog.inputs(&[])
    };
    path_without_sidecar(inputs, call)
}

/// Returns the path of a call from a Connect-native service, which joins the mesh without a proxy.
fn native(catalog: &Catalog, call: Call<'_>) -> Result<PassedStep<Caller>, StepError> {
    let path = path_without_sidecar(catalog.inputs(&[]), call)?;
    let detail = format!("{} joins the mesh without a sidecar", call.source);
    Ok(PassedStep {
        result: Caller {
            proxies: Vec::new(),
            path,
        },
        detail,
    })
}

/// Computes where a call goes if the calling service routes its calls itself. We assume that it
/// does so as a sidecar would, and make up a sidecar with the called service as its only upstream.
fn path_without_sidecar(inputs: PlanInputs<'_>, call: Call<'_>) -> Result<CallPath, StepError> {
    let destination_name = call.destination.to_owned();
    let upstream = Upstream {
        destination_name,
        // The made-up sidecar never runs, so any port will do.
        local_bind_port: 1,
        ..Upstream::default()
    };
    let proxy = ConnectProxy {
        destination_service_name: call.source.to_owned(),
        upstreams: Some(vec![upstream]),
        ..ConnectProxy::default()
    };
    let sidecar = NodeService {
        kind: ProxyKind::Sidecar.to_string(),
        proxy,
        ..NodeService::default()
    };
    let no_node = "";
    path_of_sidecar(inputs, &sidecar, no_node, call.destination)
}

/// Checks that every sidecar of the source has a path to the destination, and that at least one
/// of them is running.
fn with_sidecars(
    catalog: &Catalog,
    call: Call<'_>,
    sidecars: Vec<CheckServiceNode>,
) -> Result<PassedStep<Caller>, StepError> {
    let Call {
        source,
        destination,
    } = call;
    let path = check_paths(catalog, call, &sidecars)?;

    // A sidecar's alias check fails when its application does, but that application can still call
    // others.
    let is_running = |sidecar: &CheckServiceNode| {
        let only_passing = false;
        failing_check(sidecar, only_passing).is_none_or(|check| check.kind == "alias")
    };
    let (proxies, stopped): (Vec<_>, Vec<_>) = sidecars.into_iter().partition(is_running);
    if proxies.is_empty()
        && let Some(first) = stopped.first()
    {
        let why = catalog.rejection(&stopped);
        return Err(StepError::Broken(why.unwrap_or(format!(
            "no sidecar of {source} is running: {}",
            fault(first)
        ))));
    }
    let mut notes = vec![format!(
        "{source} reaches {destination} at its local port {}{}",
        path.port,
        detour_text(&path)
    )];
    notes.append(&mut catalog.check_configuration(&proxies, destination)?);
    Ok(PassedStep {
        result: Caller { proxies, path },
        detail: notes.join("; "),
    })
}

/// Checks that each of the calling service's `sidecars` is configured with a route to the
/// destination. The rest of the diagnosis examines just one route, so this returns the one that was
/// found last.
fn check_paths(
    catalog: &Catalog,
    call: Call<'_>,
    sidecars: &[CheckServiceNode],
) -> Result<CallPath, StepError> {
    let mut path = None;
    let mut checked_upstreams = BTreeSet::new();
    for CheckServiceNode { node, service, .. } in sidecars {
        // Most sidecars have the same list of upstreams, so each list is checked only once. Lists
        // are stored as JSON, because upstreams do not implement `Ord`.
        let upstreams_as_json =
            serde_json::to_string(&service.proxy.upstreams).map_err(|error| {
                StepError::Unknown(Failure::of_error("Error comparing upstreams", &error))
            })?;
        if checked_upstreams.insert(upstreams_as_json) {
            let no_wildcard_services = &[];
            let inputs = catalog.inputs(no_wildcard_services);
            path = Some(path_of_sidecar(
                inputs,
                service,
                &node.node,
                call.destination,
            )?);
        }
    }
    path.ok_or_else(|| StepError::Broken(no_sidecar(call.source, call.source)))
}

/// Computes a sidecar's configuration, and finds the path to `destination` in it. `node` is only
/// used in the error message.
fn path_of_sidecar(
    inputs: PlanInputs<'_>,
    sidecar: &NodeService,
    node: &str,
    destination: &str,
) -> Result<CallPath, StepError> {
    let registration = Registration::try_from(sidecar.clone())
        .map_err(|why| StepError::Broken(why.to_string()))?;
    let plan = proxy_plan::build(&registration, inputs);
    if let Some(path) = CallPath::find(&plan, destination) {
        return Ok(path);
    }
    let mut upstreams = sidecar.proxy.upstreams.iter().flatten();
    let upstream = upstreams.find(|upstream| upstream.destination_name == destination);
    let why = match upstream.map(check_upstream) {
        None => format!(
            "{} on {node} has no upstream {destination}: add it to proxy.upstreams",
            sidecar.id
        ),
        Some(Err(why)) => format!("the upstream is closed: {why}"),
        Some(Ok(())) => plan.warnings.join("; "),
    };
    Err(StepError::Broken(why))
}

/// Checks that the calling service, an ingress gateway, is configured with a route to the
/// destination. The returned `Caller` holds that route.
fn ingress(catalog: &Catalog, call: Call<'_>) -> Result<PassedStep<Caller>, StepError> {
    let Call {
        source,
        destination,
    } = call;
    let wildcard = wildcard_services(catalog, source)?;
    let mut running: Vec<CheckServiceNode> =
        catalog.get("/v1/health/service/", source, &[("passing", "true")])?;
    running.retain(|instance| instance.service.kind == kind::INGRESS);
    // If no instance of the gateway is running, use a placeholder instance. That way, the gateway's
    // listeners can still be computed and checked.
    let unregistered = || NodeService {
        kind: kind::INGRESS.to_owned(),
        service: source.to_owned(),
        ..NodeService::default()
    };
    let gateway = running
        .first()
        .map_or_else(unregistered, |instance| instance.service.clone());
    let registration =
        Registration::try_from(gateway).map_err(|why| StepError::Broken(why.to_string()))?;
    let plan = proxy_plan::build(&registration, catalog.inputs(&wildcard));
    let Some(path) = CallPath::find(&plan, destination) else {
        let mut why = format!("no listener of the gateway {source} has {destination}");
        if wildcard.iter().any(|name| name == destination) {
            why.push_str(": its protocol is not that of the listener with the wildcard");
        }
        return Err(StepError::Broken(
            [vec![why], plan.warnings].concat().join("; "),
        ));
    };
    if running.is_empty() {
        return Err(StepError::Broken(format!(
            "no healthy instance of the gateway {source} is running"
        )));
    }
    let mut notes = vec![format!(
        "the gateway {source} has {destination} at port {}{}",
        path.port,
        detour_text(&path)
    )];
    notes.append(&mut catalog.check_configuration(&running, destination)?);
    Ok(PassedStep {
        result: Caller {
            proxies: Vec::new(),
            path,
        },
        detail: notes.join("; "),
    })
}

/// Returns the sorted names of the services that `*` matches in a gateway's configuration entry.
fn wildcard_services(catalog: &Catalog, gateway: &str) -> Result<Vec<String>, StepError> {
    let links: Vec<GatewayService> = catalog.get("/v1/catalog/gateway-services/", gateway, &[])?;
    let names: BTreeSet<String> = links
        .into_iter()
        .filter(|link| link.from_wildcard)
        .map(|link| link.service.name)
        .collect();
    Ok(names.into_iter().collect())
}

/// Returns a suffix such as ", by way of api" if the application calls `api` and is routed to
/// another service. Otherwise returns an empty string.
fn detour_text(path: &CallPath) -> String {
    path.through
        .as_ref()
        .map(|service| format!(", by way of {service}"))
        .unwrap_or_default()
}

impl Caller {
    /// Describes the targets to which the calling service's requests are routed. Fails if a target
    /// is a prepared query, which this command cannot trace, or is in a peered cluster.
    pub fn way(&self) -> Result<PassedStep<&CallPath>, StepError> {
        let targets = || self.path.choices.iter().flatten();
        if let Some(query) =
            targets().find(|target| target.source.kind == SourceKind::PreparedQuery)
        {
            let name = &query.source.name;
            let why = format!("{name} is a query: see /v1/query/{name}/execute?connect=true");
            return Err(StepError::Unknown(Failure::text(why)));
        }
        let distinct_targets: SortedSet<_> = targets()
            .map(|target| (&target.server_name, target_name(target)))
            .collect();
        let names: Vec<_> = distinct_targets.into_iter().map(|(_, name)| name).collect();
        // `choices` has a list of targets for each traffic split. A proxy's plan skips the targets
        // in peered clusters, so an empty list means that the split leads only to a peer.
        let has_split_without_target = self.path.choices.iter().any(Vec::is_empty);
        if has_split_without_target {
            return Err(StepError::Broken(
                "it leads to a peer, and Tribune has no cluster peering".to_owned(),
            ));
        }
        Ok(PassedStep {
            result: &self.path,
            detail: format!("{} to {}", self.path.protocol, names.join(", ")),
        })
    }
}
