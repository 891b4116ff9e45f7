//! `/v1/operator/keyring`: lists and changes the gossip encryption keys. In each datacenter, one
//! server carries the request out in its gossip pools: the LAN pool of the datacenter's agents, and
//! the WAN pool, which the servers of all datacenters share.
//!
//! Invariant: a key is made primary or removed only if no datacenter has an obstacle to the change,
//! because one that missed it could no longer talk to the others. So `run` calls `check_all` before
//! `carry_out`. The LAN pool of a remote datacenter that rejects the caller's ACL token is skipped
//! by both, and keeps its old keys.
//!
//! Source: recordings status/basic, status/paths, and recordings of Consul 1.8.7.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::Method;
use tribune_api::flags::parse_bool;
use tribune_api::json::decode_base64;
use tribune_api::messages::{KEYRING_CHANGED_IN, KEYRING_UNCHANGED};
use tribune_api::operator::datacenter::{Link, LinkState, LinkTest};
use tribune_api::operator::keys::{KeyringChange, PoolKeyring};
use tribune_base::task::join_all;
use tribune_client_agent::federation::Datacenter;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::{ClusterError, Consistency};
use tribune_gossip::{KeyAction, RELAY_FACTOR_MAX};
use tribune_gossip_driver::keys::{KeyringRequest, PoolReport};
use tribune_http_api::{Api, Call, HttpError, json_body};
use tribune_http_server::Reply;
use tribune_http_server::body::BODY_BYTES_FREE;
use tribune_http_server::params::Params;
use tribune_operations::keyring::{PoolOutcome, pool_name};
use tribune_ordering::CollectOrdered as _;
use tribune_state::acl::Resource;
use tribune_state::{Caller, Secret};

/// The end of the error message if a datacenter cannot apply a key change.
const BLOCKED_CHANGE_ADVICE: &str = "Every datacenter must be able to follow. If one is gone for \
    good, remove it with `tribune operator remove-datacenter NAME`.";

/// The result of a check that has found nothing in the way of a key change.
const NO_OBSTACLES: Vec<String> = Vec::new();

/// Lists, installs, activates or removes gossip keys, depending on the HTTP method.
pub async fn run(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let action = match call.method {
        Method::POST => KeyAction::Install,
        Method::PUT => KeyAction::Use,
        Method::DELETE => KeyAction::Remove,
        _ => KeyAction::List,
    };
    let change: KeyringChange = match action {
        KeyAction::List => KeyringChange::default(),
        _ => json_body(call.body, BODY_BYTES_FREE).await?,
    };
    let relay_factor = parse_relay_factor(&call.params)?;
    let is_local_only = parse_local_only(&call.params, action)?;
    let datacenter = &api.config.node.datacenter;
    let key = decode_base64(change.key.expose()).map_err(|cause| {
        // An invalid key is reported once for the WAN pool, and once for the LAN pool.
        let error = |is_wan| format!("{} error: {cause}", pool_name(is_wan, datacenter));
        let wan_and_lan_errors = [true, false].map(error);
        failure(&wan_and_lan_errors, None)
    })?;
    let request = KeyringRequest {
        action,
        key: Secret::new(key.into()),
        relay_factor,
        is_local_only,
    };

    let all_datacenters = if is_local_only {
        Vec::new()
    } else {
        datacenters(&api).await?
    };
    let others: Vec<_> = all_datacenters
        .iter()
        .filter(|other| !other.is_named(datacenter))
        .cloned()
        .collect();
    let must_reach_all = can_cut_off(action) && !others.is_empty();
    if must_reach_all {
        check_all(&api, &all_datacenters, &request, &call.caller).await?;
    }

    let outcomes = carry_out(&api, &others, &request, &call.caller).await?;
    let errors: Vec<_> = outcomes.iter().flat_map(PoolOutcome::errors).collect();
    if !errors.is_empty() {
        let conclusion = conclusion_of_failure(action, &outcomes, must_reach_all);
        return Err(failure(&errors, conclusion.as_deref()));
    }
    Ok(match action {
        KeyAction::List => {
            let pools = outcomes.iter().filter_map(|outcome| {
                let report = outcome.report.as_ref().ok()?;
                Some(pool_keyring(report, &outcome.datacenter))
            });
            Reply::json(&pools.collect::<Vec<_>>(), api.layout(&call.params))
        }
        _ => Reply::done(),
    })
}

/// Returns true if an agent that misses this change of the gossip keys could no longer talk to the
/// others. Installing and listing keys are harmless.
fn can_cut_off(action: KeyAction) -> bool {
    matches!(action, KeyAction::Use | KeyAction::Remove)
}

/// Returns the last line of the error message for a failed keyring operation. The line lists the
/// gossip pools in which the operation did take effect, or says that nothing has changed.
///
/// `must_reach_all` is true if the operation has to be applied in every datacenter.
fn conclusion_of_failure(
    action: KeyAction,
    outcomes: &[PoolOutcome],
    must_reach_all: bool,
) -> Option<String> {
    let changed = outcomes
        .iter()
        .filter_map(PoolOutcome::change)
        .collect::<Vec<_>>()
        .join(", ");
    if action != KeyAction::List && !changed.is_empty() {
        Some(format!(
            "{KEYRING_CHANGED_IN}{changed}. Repeat it to reach the rest."
        ))
    } else if must_reach_all {
        Some(KEYRING_UNCHANGED.to_owned())
    } else {
        None
    }
}

/// Asks a server for the list of datacenters. The list that a client agent caches may be outdated,
/// and a key change must not miss a datacenter.
async fn datacenters(api: &Api) -> Result<Vec<Datacenter>, HttpError> {
    match api
        .cluster
        .call(ServerCall::Datacenters, Caller::Anonymous)
        .await
    {
        Ok(CallOutcome::Datacenters(all)) => Ok(all),
        // A server that is too old to list datacenters is treated as having no others.
        Ok(_) | Err(ClusterError::UnknownRequest) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Fails unless every datacenter is able to apply the key change.
async fn check_all(
    api: &Api,
    datacenters: &[Datacenter],
    request: &KeyringRequest,
    caller: &Caller,
) -> Result<(), HttpError> {
    let checks = datacenters.iter().map(|datacenter| async move {
        let is_wan = false;
        let name = pool_name(is_wan, &datacenter.name);
        let checked = obstacles(api, datacenter, request, caller).await;
        checked.unwrap_or_else(|error| vec![format!("{name} error: {}", error.text)])
    });
    match join_all(checks).await.concat().as_slice() {
        [] => Ok(()),
        errors => Err(failure(
            errors,
            Some(&format!("{KEYRING_UNCHANGED} {BLOCKED_CHANGE_ADVICE}")),
        )),
    }
}

/// Returns the reasons why a datacenter could not apply the key change. It blocks the change if:
///
/// - WAN gossip considers all its servers failed, or considers a running server failed;
/// - it has no leader;
/// - it is remote, and cannot list its keys;
/// - it is remote, and its agents' keys do not allow the change. This is ignored if the caller
///   lacks `keyring:write` there, because the change then skips that datacenter.
///
/// An error blocks the change too: `check_all` turns it into a reason.
async fn obstacles(
    local_api: &Api,
    datacenter: &Datacenter,
    request: &KeyringRequest,
    caller: &Caller,
) -> Result<Vec<String>, HttpError> {
    // A key change spreads through WAN gossip. If gossip considers all servers of a datacenter
    // failed, they would miss the change, even if their RPC ports still answer.
    if !datacenter.servers.iter().any(|server| server.is_alive) {
        return Err(HttpError::internal("all its servers have failed"));
    }
    let cut_off = cut_off_servers(local_api, datacenter).await?;
    if !cut_off.is_empty() {
        return Ok(cut_off);
    }
    // The local datacenter only needs a leader. The local server that carries out the key change
    // checks its agents' keys itself, and changes nothing if an agent could not apply the change.
    if datacenter.is_named(&local_api.config.node.datacenter) {
        check_leader(local_api).await?;
        return Ok(NO_OBSTACLES);
    }
    // A datacenter that has disappeared in the meantime does not block the key change.
    let Some(remote_api) = local_api.in_datacenter(&datacenter.name).await? else {
        return Ok(NO_OBSTACLES);
    };
    check_leader(&remote_api).await?;

    // List the gossip keys of the remote datacenter's agents. The list shows whether the change
    // would fail there: an agent cannot switch to a key that it lacks, or remove the key that it
    // uses.
    let list = KeyringRequest {
        action: KeyAction::List,
        ..request.clone()
    };
    let Some(listed) = ask_remote(&remote_api, &list, caller).await else {
        // The datacenter has rejected the caller's ACL token, or has returned no report on its LAN
        // pool. `carry_out` skips such a datacenter, so it does not block the key change. Its LAN
        // pool keeps the old keys, but its servers get the WAN pool's keys by gossip.
        return Ok(NO_OBSTACLES);
    };
    let obstacles = listed.obstacles(request.action, request.key.expose());
    // If the datacenter could not even list its keys, block the key change. Do not go on to the
    // check below, which ignores a datacenter where the caller lacks `keyring:write`.
    let is_failing = listed.report.is_err();
    if obstacles.is_empty() || is_failing {
        return Ok(obstacles);
    }
    // Some agents in the remote datacenter could not apply the key change. That does not matter if
    // the caller's token lacks `keyring:write` there, because their keys are then left unchanged
    // anyway.
    let permissions = remote_api
        .cluster
        .permissions(caller.clone(), Consistency::Stale)
        .await?;
    let is_skipped = !permissions.allows(Resource::Keyring.write(""));
    Ok(if is_skipped { NO_OBSTACLES } else { obstacles })
}

/// Returns an error message for each server that WAN gossip considers dead, although the server
/// still answers on its RPC port. Changes of the gossip key spread by gossip, so that server would
/// miss the change. With outdated keys, it could never rejoin the WAN pool.
async fn cut_off_servers(
    local_api: &Api,
    datacenter: &Datacenter,
) -> Result<Vec<String>, HttpError> {
    let failed: Vec<_> = datacenter
        .servers
        .iter()
        .filter(|server| !server.is_alive)
        .collect();
    if failed.is_empty() {
        return Ok(NO_OBSTACLES);
    }
    let call = ServerCall::TestLinks(datacenter.name.clone());
    let CallOutcome::Links(tests) = local_api.cluster.call(call, Caller::Anonymous).await? else {
        // The server has not tested its connections to the datacenter, so it is unknown whether the
        // servers that gossip considers dead are still running. A running one would miss the key
        // change, so block the change.
        return Err(ClusterError::UnknownRequest.into());
    };
    // Find the servers that are in fact running, although gossip may consider them dead. The
    // connection tests of the kind `Link::Key` show this, because they use a server's RPC port
    // instead of its gossip port.
    let reached: Vec<_> = tests
        .iter()
        .filter(|test| test.link == Link::Key && test.state == LinkState::Ok)
        .filter_map(LinkTest::peer_address)
        .collect();
    let running = failed
        .into_iter()
        .filter(|server| reached.contains(&server.address));
    let problem = "runs, but does not answer in the WAN pool: check its port serf_wan";
    let name = &datacenter.name;
    Ok(running
        .map(|server| format!("WAN error: {}.{name} {problem}", server.node))
        .collect())
}

/// Fails if a datacenter has no leader, which means that most of its servers are down.
///
/// A server that is down would miss the key change, and could not communicate with the others when
/// it restarts. With most servers in that state, the datacenter could never elect a leader again.
async fn check_leader(api: &Api) -> Result<(), HttpError> {
    // Ask the datacenter for its status, of which only `has_leader` is needed. `ServerCall::Report`
    // takes a KV prefix to filter another part of the status, so any value will do.
    let any_prefix = String::new();
    let error = match api
        .cluster
        .call(ServerCall::Report(any_prefix), Caller::Anonymous)
        .await
    {
        Ok(CallOutcome::Report(report)) if !report.has_leader => ClusterError::NoLeader,
        // If the server is too old to report its status, assume that its datacenter has a leader.
        Ok(_) | Err(ClusterError::UnknownRequest) => return Ok(()),
        Err(error) => error,
    };
    // `explain` adds the cause to a "no leader" error.
    api.explain(Err(error.into())).await
}

/// Carries out a keyring request, and returns the outcomes for the WAN pool, for this datacenter's
/// pool, and for the pools of the other datacenters.
async fn carry_out(
    api: &Api,
    others: &[Datacenter],
    request: &KeyringRequest,
    caller: &Caller,
) -> Result<Vec<PoolOutcome>, HttpError> {
    let outcome = |datacenter: &str, report| PoolOutcome {
        datacenter: datacenter.into(),
        report,
    };
    let local_outcome = api
        .cluster
        .call(ServerCall::Keyring(request.clone()), caller.clone())
        .await?;
    let mut outcomes: Vec<PoolOutcome> = match local_outcome {
        CallOutcome::Keyring(reports) if !reports.is_empty() => {
            let datacenter = &api.config.node.datacenter;
            reports
                .into_iter()
                .map(|report| outcome(datacenter, Ok(report)))
                .collect()
        }
        // The server has reported on no gossip pool, so assume that it has none.
        _ => {
            return Err(HttpError::rejected(
                "gossip is disabled: ports.serf_lan is -1",
            ));
        }
    };
    // After a failure in the WAN pool or the local datacenter, do not send the other datacenters a
    // key change that could leave them unable to talk to each other.
    let has_failed = outcomes.iter().any(|outcome| !outcome.errors().is_empty());
    if has_failed && can_cut_off(request.action) {
        return Ok(outcomes);
    }
    let remote_requests = others.iter().map(|Datacenter { name, .. }| async move {
        match api.in_datacenter(name).await {
            Ok(Some(remote_api)) => ask_remote(&remote_api, request, caller).await,
            Ok(None) => None,
            Err(error) => Some(outcome(name, Err(error.text.to_string()))),
        }
    });
    outcomes.extend(join_all(remote_requests).await.into_iter().flatten());
    Ok(outcomes)
}

/// Carries out a keyring request in another datacenter, and returns the outcome for that
/// datacenter's LAN gossip pool. A failed call is an outcome too, with an error as its `report`.
///
/// Returns `None` if the datacenter is to be skipped, because its response has no report or because
/// it rejects the caller's ACL token. In the second case, the operator must repeat the request
/// there, with a token that is valid in that datacenter.
async fn ask_remote(api: &Api, request: &KeyringRequest, caller: &Caller) -> Option<PoolOutcome> {
    let datacenter = api.config.node.datacenter.clone();
    // The local server has already dealt with the WAN pool, so confine this request to the remote
    // LAN pool. The HTTP API accepts `local-only` only for listing keys, but an internal call may
    // set it for a key change too.
    let call = ServerCall::Keyring(KeyringRequest {
        is_local_only: true,
        ..request.clone()
    });
    let report = match api.cluster.call(call, caller.clone()).await {
        // The report of a datacenter's LAN pool comes last.
        Ok(CallOutcome::Keyring(mut reports)) => Ok(reports.pop()?),
        Ok(_) => return None,
        Err(ClusterError::Denied(why)) => {
            tracing::warn!(
                datacenter, %why,
                "keyring request skipped a datacenter that rejects the token: repeat it there"
            );
            return None;
        }
        // `explain` passes the error on, and adds the cause if it is "no leader".
        Err(error) => api.explain(Err(error.into())).await,
    };
    Some(PoolOutcome {
        datacenter,
        report: report.map_err(|error| error.text.to_string()),
    })
}

fn parse_relay_factor(params: &Params) -> Result<u8, HttpError> {
    let text = params.get("relay-factor");
    if text.is_empty() {
        return Ok(0);
    }
    let number: i64 = text.parse().map_err(|_| {
        HttpError::bad(format!(
            "Error parsing relay factor: strconv.Atoi: parsing {text:?}: invalid syntax"
        ))
    })?;
    u8::try_from(number)
        .ok()
        .filter(|factor| *factor <= RELAY_FACTOR_MAX)
        .ok_or_else(|| {
            HttpError::bad("Invalid relay-factor: Relay factor must be in range: [0, 5]")
        })
}

/// Parses the parameter `local-only`, which API clients may set only when they list keys.
fn parse_local_only(params: &Params, action: KeyAction) -> Result<bool, HttpError> {
    let text = params.get("local-only");
    if text.is_empty() {
        return Ok(false);
    }
    match parse_bool(text) {
        None => Err(HttpError::bad(format!(
            "Error parsing local-only: strconv.ParseBool: parsing {text:?}: invalid syntax"
        ))),
        Some(true) if action != KeyAction::List => Err(HttpError::bad(
            "Invalid use of local-only: local-only can only be set for list requests",
        )),
        Some(is_local_only) => Ok(is_local_only),
    }
}

/// Builds an error that lists `errors`, followed by `conclusion` on a line of its own.
fn failure(errors: &[String], conclusion: Option<&str>) -> HttpError {
    let end = conclusion
        .map(|text| format!("\n{text}"))
        .unwrap_or_default();
    let list = errors.join("\n\t* ");
    HttpError::rejected(format!(
        "{} errors occurred:\n\t* {list}{end}",
        errors.len()
    ))
}

/// Converts the report of one gossip pool to the form that the API returns.
fn pool_keyring(report: &PoolReport, datacenter: &str) -> PoolKeyring {
    // Each key has two counts of members: those that have installed it, and those that use it.
    let members_by_key = |pick_count: fn(&(usize, usize)) -> usize| -> BTreeMap<_, _> {
        let keys = report
            .keys
            .expose()
            .iter()
            .map(|(key, counts)| (key.clone(), pick_count(counts)));
        keys.filter(|(_, count)| *count > 0).collect_map()
    };
    PoolKeyring {
        wan: report.is_wan,
        datacenter: datacenter.to_owned(),
        segment: String::new(),
        keys: members_by_key(|(installed, _)| *installed),
        primary_keys: members_by_key(|(_, used)| *used),
        num_nodes: report.nodes,
    }
}
