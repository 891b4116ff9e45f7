//! The source's side of a call: whether its proxies have a route to the destination, and to which
//! instances it leads.

use std::collections::BTreeSet;

use tribune_api::health::CheckServiceNode;
use tribune_api::proxy::{ConnectProxy, Upstream};
use tribune_api::service::NodeService;
use tribune_cli_base::Failure;
use tribune_mesh_model::plan::SourceKind;
use tribune_mesh_model::{EntryTables, ProxyKind, Registration, kind};
use tribune_mesh_rules::gateway::GatewayService;
use tribune_mesh_rules::intention::Call;
use tribune_mesh_rules::plan::{self, PlanInputs, CallPath, check_upstream};
use tribune_sorted::SortedSet;

use super::catalog::{Catalog, failing_check, fault, no_sidecar};
use super::destination::target_name;
use super::{PassedStep, StepError};

pub(super) struct Caller {
    /// The source's running sidecars.
    pub proxies: Vec<CheckServiceNode>,
    way: CallPath,
}

/// Finds the source's route to the destination. Returns `None` if the catalog does not show the
/// source as a member of the mesh.
pub(super) fn find(
    catalog: &Catalog,
    call: Call<'_>,
) -> Result<Option<PassedStep<Caller>>, StepError> {
    let all: Vec<CheckServiceNode> = catalog.get("/v1/health/connect/", call.source, &[])?;
    if all.iter().any(|instance| instance.service.connect.native) {
        native(catalog, call).map(Some)
    } else if all
        .iter()
        .any(|instance| ProxyKind::Sidecar.to_string() == instance.service.kind)
    {
        with_sidecars(catalog, call, all).map(Some)
    } else if catalog.entries.get(kind::INGRESS, call.source).is_some() {
        ingress(catalog, call).map(Some)
    } else {
        Ok(None)
    }
}

/// Returns the path of a call that a load balancer makes directly into the mesh, using its
/// `mesh_service` setting. Load balancers ignore service routers, splitters and resolvers, so the
/// path is computed without any configuration entries.
pub(super) fn direct_way(catalog: &Catalog, call: Call<'_>) -> Result<CallPath, StepError> {
    let inputs = PlanInputs {
        entries: &EntryTables::default(),
        ..catalog.inputs(&[])
    };
    way_of_sidecar(inputs, &stand_in_sidecar(call), "", call.destination)
}

/// Returns the path of a call from a Connect-native service, which joins the mesh without a proxy.
/// We assume that the service routes its calls as a sidecar would.
fn native(catalog: &Catalog, call: Call<'_>) -> Result<PassedStep<Caller>, StepError> {
    let way = way_of_sidecar(
        catalog.inputs(&[]),
        &stand_in_sidecar(call),
        "",
        call.destination,
    )?;
    let detail = format!("{} joins the mesh without a sidecar", call.source);
    Ok(PassedStep {
        result: Caller {
            proxies: Vec::new(),
            way,
        },
        detail,
    })
}

/// Builds an imaginary sidecar for a calling service that has none, with the called service as its
/// only upstream. This lets us compute the call's path with the code for real sidecars.
fn stand_in_sidecar(call: Call<'_>) -> NodeService {
    let destination_name = call.destination.to_owned();
    let upstream = Upstream {
        destination_name,
        local_bind_port: 1,
        ..Upstream::default()
    };
    let proxy = ConnectProxy {
        destination_service_name: call.source.to_owned(),
        upstreams: Some(vec![upstream]),
        ..ConnectProxy::default()
    };
    NodeService {
        kind: ProxyKind::Sidecar.to_string(),
        proxy,
        ..NodeService::default()
    }
}

fn with_sidecars(
    catalog: &Catalog,
    call: Call<'_>,
    mut all: Vec<CheckServiceNode>,
) -> Result<PassedStep<Caller>, StepError> {
    let Call {
        source,
        destination,
    } = call;
    all.retain(|instance| ProxyKind::Sidecar.to_string() == instance.service.kind);
    let mut way = None;
    let mut seen = BTreeSet::new();
    for CheckServiceNode { node, service, .. } in &all {
        // Most sidecars of a service have the same upstreams. A set needs them as JSON, because
        // upstreams do not implement `Ord`.
        let upstreams_as_json =
            serde_json::to_string(&service.proxy.upstreams).map_err(|error| {
                StepError::Unknown(Failure::of_error("Error comparing upstreams", &error))
            })?;
        if seen.insert(upstreams_as_json) {
            way = Some(way_of_sidecar(
                catalog.inputs(&[]),
                service,
                &node.node,
                destination,
            )?);
        }
    }
    let way = way.ok_or_else(|| StepError::Broken(no_sidecar(source, source)))?;
    // A sidecar's alias check fails when its application does, but that application can still call
    // others.
    let is_running = |sidecar: &CheckServiceNode| {
        failing_check(sidecar, false).is_none_or(|check| check.kind == "alias")
    };
    let (proxies, stopped): (Vec<_>, Vec<_>) = all.into_iter().partition(is_running);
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
        way.port,
        through(&way)
    )];
    notes.append(&mut catalog.check_configuration(&proxies, destination)?);
    Ok(PassedStep {
        result: Caller { proxies, way },
        detail: notes.join("; "),
    })
}

fn way_of_sidecar(
    inputs: PlanInputs<'_>,
    sidecar: &NodeService,
    node: &str,
    destination: &str,
) -> Result<CallPath, StepError> {
    let registration = Registration::try_from(sidecar.clone())
        .map_err(|why| StepError::Broken(why.to_string()))?;
    let plan = plan::build(&registration, inputs);
    if let Some(way) = CallPath::find(&plan, destination) {
        return Ok(way);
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

/// Returns the route of an ingress gateway to the destination.
fn ingress(
    catalog: &Catalog,
    Call {
        source,
        destination,
    }: Call<'_>,
) -> Result<PassedStep<Caller>, StepError> {
    let links: Vec<GatewayService> = catalog.get("/v1/catalog/gateway-services/", source, &[])?;
    let wildcard: BTreeSet<String> = links
        .into_iter()
        .filter(|link| link.from_wildcard)
        .map(|link| link.service.name)
        .collect();
    let wildcard: Vec<String> = wildcard.into_iter().collect();
    let mut running: Vec<CheckServiceNode> =
        catalog.get("/v1/health/service/", source, &[("passing", "true")])?;
    running.retain(|instance| instance.service.kind == kind::INGRESS);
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
    let plan = plan::build(&registration, catalog.inputs(&wildcard));
    let Some(way) = CallPath::find(&plan, destination) else {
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
        way.port,
        through(&way)
    )];
    notes.append(&mut catalog.check_configuration(&running, destination)?);
    Ok(PassedStep {
        result: Caller {
            proxies: Vec::new(),
            way,
        },
        detail: notes.join("; "),
    })
}

fn through(way: &CallPath) -> String {
    way.through
        .as_ref()
        .map(|service| format!(", by way of {service}"))
        .unwrap_or_default()
}

impl Caller {
    pub fn way(&self) -> Result<PassedStep<&CallPath>, StepError> {
        let targets = || self.way.choices.iter().flatten();
        if let Some(query) =
            targets().find(|target| target.source.kind == SourceKind::PreparedQuery)
        {
            let name = &query.source.name;
            let why = format!("{name} is a query: see /v1/query/{name}/execute?connect=true");
            return Err(StepError::Unknown(Failure::text(why)));
        }
        let names: SortedSet<_> = targets()
            .map(|target| (&target.server_name, target_name(target)))
            .collect();
        let names: Vec<_> = names.into_iter().map(|(_, name)| name).collect();
        if self.way.choices.iter().any(Vec::is_empty) {
            return Err(StepError::Broken(
                "it leads to a peer, and Tribune has no cluster peering".to_owned(),
            ));
        }
        Ok(PassedStep {
            result: &self.way,
            detail: format!("{} to {}", self.way.protocol, names.join(", ")),
        })
    }
}
