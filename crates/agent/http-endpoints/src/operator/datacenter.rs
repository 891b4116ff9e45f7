//! `/v1/operator/datacenters` and `/v1/operator/datacenter/`: shows all datacenters, tests the
//! links to one, and removes one. Consul has no such routes.

use std::sync::Arc;

use serde::Serialize;
use tribune_api::messages::NO_SERVER_ANSWERS;
use tribune_api::operator::datacenter::DatacenterStatus;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;

/// One row of the response: a datacenter's status, with a code for its error.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterRow {
    #[serde(flatten)]
    status: DatacenterStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_code: Option<MissingReport>,
}

/// Why there is no report about a datacenter.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum MissingReport {
    NoAnswer,
    NameConflict,
    EarlierVersion,
    /// This client agent reaches none of its own servers, and so cannot ask.
    AgentCutOff,
}

/// Reports the status of each datacenter: this agent's own first, and then the others by distance.
pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let federation = api
        .membership
        .federation
        .as_ref()
        .ok_or(ClusterError::UnknownRequest)?;
    let caller = &call.caller;
    // Each datacenter's status includes the KV prefixes that it replicates. The `prefix` parameter
    // narrows that list to the prefixes that contain the given one, or lie within it.
    let prefix = call.params.get("prefix");
    let reports = federation.ask_all(|cluster, _| async move {
        cluster
            .call(ServerCall::Report(prefix.to_owned()), caller.clone())
            .await
    });
    let reports = reports.await;
    let datacenters = federation.datacenters().await;
    let conflicts = federation.name_conflicts().await;
    let home = datacenters
        .iter()
        .find(|datacenter| datacenter.is_named(federation.home()));
    // A client agent reaches other datacenters only through its own datacenter's servers. The first
    // entry of `reports` is from those servers, so an error there means that the agent can reach no
    // datacenter.
    let is_cut_off =
        !api.config.role.server && reports.first().is_some_and(|(_, outcome)| outcome.is_err());

    let mut statuses = Vec::new();
    for (name, outcome) in reports {
        let datacenter = datacenters
            .iter()
            .find(|datacenter| datacenter.is_named(&name));
        let servers = datacenter.iter().flat_map(|datacenter| &datacenter.servers);
        let conflict = conflicts
            .iter()
            .find(|conflict| conflict.is_about(&name))
            .map(ToString::to_string);
        let report = match outcome {
            // Several clusters use this datacenter's name. The report of one of them would be
            // mistaken for that of the whole datacenter, so show the conflict instead.
            _ if conflict.is_some() => Err(MissingReport::NameConflict),
            Ok(CallOutcome::Report(report)) => Ok(report),
            Ok(_) | Err(ClusterError::UnknownRequest) => Err(MissingReport::EarlierVersion),
            Err(_) if is_cut_off && name != federation.home() => Err(MissingReport::AgentCutOff),
            Err(_) => Err(MissingReport::NoAnswer),
        };
        let error_code = report.as_ref().err().copied();
        let error = match error_code {
            None => "",
            Some(MissingReport::NoAnswer) => NO_SERVER_ANSWERS,
            Some(MissingReport::NameConflict) => conflict.as_deref().unwrap_or_default(),
            Some(MissingReport::EarlierVersion) => "it runs an earlier version",
            Some(MissingReport::AgentCutOff) => {
                "unknown: this agent reaches it only through its own servers"
            }
        };
        let round_trip_ms = match (datacenter, home) {
            (Some(other), Some(home)) if name != federation.home() => other.round_trip_ms(home),
            _ => None,
        };
        let status = DatacenterStatus {
            servers: servers.clone().count(),
            alive_servers: servers.filter(|server| server.is_alive).count(),
            round_trip_ms,
            error: error.to_owned(),
            report: report.ok(),
            name,
        };
        statuses.push(DatacenterRow { status, error_code });
    }
    Ok(Reply::json(&statuses, api.layout(&call.params)))
}

/// Tests whether this datacenter can work with the datacenter named in the URL's path. The tests
/// cover gossip, the server port, TLS, the gossip key, the choice of primary, the caller's ACL
/// token and replication.
pub async fn test(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = name_in_path(&api, &call)?;
    if name == api.config.node.datacenter {
        return Err(HttpError::bad(format!(
            "the test starts in {name:?}: name another datacenter"
        )));
    }
    match api
        .cluster
        .call(ServerCall::WhyDatacenter(name), call.caller.clone())
        .await?
    {
        CallOutcome::Links(tests) => Ok(Reply::json(&tests, api.layout(&call.params))),
        _ => Err(ClusterError::UnknownRequest.into()),
    }
}

/// Removes the datacenter that the path names.
pub async fn remove(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let request = ServerCall::RemoveDatacenter(name_in_path(&api, &call)?);
    match api.cluster.call(request, call.caller).await? {
        CallOutcome::Failed(message) => Err(HttpError::bad(message)),
        _ => Ok(Reply::done()),
    }
}

/// Returns the datacenter name in the path, in lower case. Fails if the request's parameters ask
/// for another datacenter than this agent's.
fn name_in_path(api: &Api, call: &Call) -> Result<String, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    Ok(call.rest_or("Missing datacenter name")?.to_lowercase())
}
