//! `/v1/operator/keyring`: lists and changes the keys of gossip. A server of each datacenter asks
//! its pools.
//!
//! Invariant: a key is used or removed only if every datacenter has just said that it can follow.
//! One that misses the change cannot talk to the others.
//! Source: recordings status/basic, status/paths, and recordings of Consul 1.8.7.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::Method;
use tribune_api::flags::parse_bool;
use tribune_api::json::decode_base64;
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

const UNCHANGED: &str = "Nothing was changed.";
const WAY_OUT: &str = "Every datacenter must be able to follow. If one is gone for good, remove it \
                       with `tribune operator remove-datacenter NAME`.";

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
    let relay_factor = relay_factor(&call.params)?;
    let is_local_only = local_only(&call.params, action)?;
    let datacenter = &api.config.node.datacenter;
    let key = decode_base64(change.key.expose()).map_err(|why| {
        let error = |is_wan| format!("{} error: {why}", pool_name(is_wan, datacenter));
        failure(&[true, false].map(error), None)
    })?;
    let request = KeyringRequest {
        action,
        key: Secret::new(key.into()),
        relay_factor,
        is_local_only,
    };
    let all = if is_local_only {
        Vec::new()
    } else {
        datacenters(&api).await?
    };
    let others: Vec<_> = all
        .iter()
        .filter(|other| !other.is_named(datacenter))
        .cloned()
        .collect();
    let needs_all = matches!(action, KeyAction::Use | KeyAction::Remove) && !others.is_empty();
    if needs_all {
        check_all(&api, &all, &request, &call.caller).await?;
    }
    let outcomes = carry_out(&api, &others, &request, &call.caller).await?;
    let errors: Vec<_> = outcomes.iter().flat_map(PoolOutcome::errors).collect();
    if !errors.is_empty() {
        let changed = outcomes
            .iter()
            .filter_map(PoolOutcome::change)
            .collect::<Vec<_>>()
            .join(", ");
        let partly = format!("The change was made in {changed}. Repeat it to reach the rest.");
        let is_partly = action != KeyAction::List && !changed.is_empty();
        return Err(failure(
            &errors,
            is_partly
                .then_some(&*partly)
                .or(needs_all.then_some(UNCHANGED)),
        ));
    }
    Ok(match action {
        KeyAction::List => {
            let pools = outcomes.iter().filter_map(|outcome| {
                Some(listed(outcome.report.as_ref().ok()?, &outcome.datacenter))
            });
            Reply::json(&Vec::from_iter(pools), api.layout(&call.params))
        }
        _ => Reply::done(),
    })
}

/// The list that a client agent keeps may be old, and a change must not miss a datacenter.
async fn datacenters(api: &Api) -> Result<Vec<Datacenter>, HttpError> {
    match api
        .cluster
        .call(ServerCall::Datacenters, Caller::Anonymous)
        .await
    {
        Ok(CallOutcome::Datacenters(all)) => Ok(all),
        Ok(_) | Err(ClusterError::UnknownRequest) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Fails unless every datacenter can follow.
async fn check_all(
    api: &Api,
    all: &[Datacenter],
    request: &KeyringRequest,
    caller: &Caller,
) -> Result<(), HttpError> {
    let checks = all.iter().map(|datacenter| async move {
        let name = pool_name(false, &datacenter.name);
        let checked = obstacles(api, datacenter, request, caller).await;
        checked.unwrap_or_else(|why| vec![format!("{name} error: {}", why.text)])
    });
    match join_all(checks).await.concat().as_slice() {
        [] => Ok(()),
        errors => Err(failure(errors, Some(&format!("{UNCHANGED} {WAY_OUT}")))),
    }
}

/// Why the agents of a datacenter cannot follow.
async fn obstacles(
    home: &Api,
    datacenter: &Datacenter,
    request: &KeyringRequest,
    caller: &Caller,
) -> Result<Vec<String>, HttpError> {
    // Even if its server port answers, the change of the WAN pool would not reach it.
    if !datacenter.servers.iter().any(|server| server.is_alive) {
        return Err(HttpError::internal("all its servers have failed"));
    }
    let cut_off = cut_off_servers(home, datacenter).await?;
    if !cut_off.is_empty() {
        return Ok(cut_off);
    }
    // The server that makes the change checks the keys of the WAN pool and of its own.
    if datacenter.is_named(&home.config.node.datacenter) {
        return check_leader(home).await.map(|()| Vec::new());
    }
    let Some(api) = home.in_datacenter(&datacenter.name).await? else {
        return Ok(Vec::new());
    };
    check_leader(&api).await?;
    // A datacenter that rejects the token keeps its own keys. Its servers still follow in the WAN
    // pool, and prove that pool's key to other datacenters.
    let list = KeyringRequest {
        action: KeyAction::List,
        ..request.clone()
    };
    let Some(listed) = ask_remote(&api, &list, caller).await else {
        return Ok(Vec::new());
    };
    let obstacles = listed.obstacles(request.action, request.key.expose());
    if obstacles.is_empty() || listed.report.is_err() {
        return Ok(obstacles);
    }
    let rights = api
        .cluster
        .rights(caller.clone(), Consistency::Stale)
        .await?;
    Ok(if rights.allows(Resource::Keyring.write("")) {
        obstacles
    } else {
        Vec::new()
    })
}

/// An error for each server that runs, but has failed in the WAN pool. It could never return to it.
async fn cut_off_servers(home: &Api, datacenter: &Datacenter) -> Result<Vec<String>, HttpError> {
    let failed: Vec<_> = datacenter
        .servers
        .iter()
        .filter(|server| !server.is_alive)
        .collect();
    if failed.is_empty() {
        return Ok(Vec::new());
    }
    let call = ServerCall::TestLinks(datacenter.name.clone());
    let CallOutcome::Links(tests) = home.cluster.call(call, Caller::Anonymous).await? else {
        return Err(ClusterError::UnknownRequest.into());
    };
    let has_key = |test: &&LinkTest| (test.link, test.state) == (Link::Key, LinkState::Ok);
    let running = failed.into_iter().filter(|server| {
        tests
            .iter()
            .filter(has_key)
            .any(|test| test.detail.ends_with(&format!(" {}", server.address)))
    });
    let why = "runs, but does not answer in the WAN pool: check its port serf_wan";
    let name = &datacenter.name;
    Ok(running
        .map(|server| format!("WAN error: {}.{name} {why}", server.node))
        .collect())
}

/// Without a leader, most servers are down. They would miss the change, and never have one again.
async fn check_leader(api: &Api) -> Result<(), HttpError> {
    let error = match api
        .cluster
        .call(ServerCall::Report(String::new()), Caller::Anonymous)
        .await
    {
        Ok(CallOutcome::Report(report)) if !report.has_leader => ClusterError::NoLeader,
        Ok(_) | Err(ClusterError::UnknownRequest) => return Ok(()),
        Err(error) => error,
    };
    api.explain(Err(error.into())).await
}

/// The outcomes of the WAN pool, of this datacenter, and of the others.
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
    let home = api
        .cluster
        .call(ServerCall::Keyring(request.clone()), caller.clone())
        .await?;
    let mut outcomes: Vec<PoolOutcome> = match home {
        CallOutcome::Keyring(reports) if !reports.is_empty() => {
            let datacenter = &api.config.node.datacenter;
            reports
                .into_iter()
                .map(|report| outcome(datacenter, Ok(report)))
                .collect()
        }
        _ => {
            return Err(HttpError::internal(
                "gossip is disabled: ports.serf_lan is -1",
            ));
        }
    };
    let has_failed = outcomes.iter().any(|outcome| !outcome.errors().is_empty());
    if has_failed && matches!(request.action, KeyAction::Use | KeyAction::Remove) {
        return Ok(outcomes);
    }
    let asked = others.iter().map(|Datacenter { name, .. }| async move {
        match api.in_datacenter(name).await {
            Ok(there) => ask_remote(&there?, request, caller).await,
            Err(why) => Some(outcome(name, Err(why.text.to_string()))),
        }
    });
    outcomes.extend(join_all(asked).await.into_iter().flatten());
    Ok(outcomes)
}

/// The outcome in another datacenter. None if the token does not count there: then the operator
/// repeats the call in that datacenter.
async fn ask_remote(api: &Api, request: &KeyringRequest, caller: &Caller) -> Option<PoolOutcome> {
    let datacenter = api.config.node.datacenter.clone();
    let call = ServerCall::Keyring(KeyringRequest {
        is_local_only: true,
        ..request.clone()
    });
    let report = match api.cluster.call(call, caller.clone()).await {
        Ok(CallOutcome::Keyring(mut reports)) => Ok(reports.pop()?),
        Ok(_) => return None,
        Err(ClusterError::Denied(why)) => {
            tracing::warn!(
                datacenter, %why,
                "keyring request skipped a datacenter that rejects the token: repeat it there"
            );
            return None;
        }
        Err(error) => api.explain(Err(error.into())).await,
    };
    Some(PoolOutcome {
        datacenter,
        report: report.map_err(|why| why.text.to_string()),
    })
}

fn relay_factor(params: &Params) -> Result<u8, HttpError> {
    let text = params.get("relay-factor");
    let number: i64 = if text.is_empty() { "0" } else { text }
        .parse()
        .map_err(|_| {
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

fn local_only(params: &Params, action: KeyAction) -> Result<bool, HttpError> {
    let text = params.get("local-only");
    match if text.is_empty() {
        Some(false)
    } else {
        parse_bool(text)
    } {
        None => Err(HttpError::bad(format!(
            "Error parsing local-only: strconv.ParseBool: parsing {text:?}: invalid syntax"
        ))),
        Some(true) if action != KeyAction::List => Err(HttpError::bad(
            "Invalid use of local-only: local-only can only be set for list requests",
        )),
        Some(is_local_only) => Ok(is_local_only),
    }
}

fn failure(errors: &[String], conclusion: Option<&str>) -> HttpError {
    let end = conclusion
        .map(|text| format!("\n{text}"))
        .unwrap_or_default();
    let list = errors.join("\n\t* ");
    HttpError::internal(format!(
        "{} errors occurred:\n\t* {list}{end}",
        errors.len()
    ))
}

fn listed(report: &PoolReport, datacenter: &str) -> PoolKeyring {
    let counts = |count: fn(&(usize, usize)) -> usize| -> BTreeMap<_, _> {
        let keys = report
            .keys
            .expose()
            .iter()
            .map(|(key, counts)| (key.clone(), count(counts)));
        keys.filter(|(_, count)| *count > 0).collect_map()
    };
    PoolKeyring {
        wan: report.is_wan,
        datacenter: datacenter.to_owned(),
        segment: String::new(),
        keys: counts(|(installed, _)| *installed),
        primary_keys: counts(|(_, used)| *used),
        num_nodes: report.nodes,
    }
}
