//! `/v1/operator/keyring`: lists and changes the keys of gossip. A server of each datacenter asks
//! its pools.
//!
//! Source: recordings status/basic, status/paths, and those of Consul 1.8.7.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use hyper::Method;
use tribune_api::flags::parse_bool;
use tribune_api::json::decode_base64;
use tribune_api::operator::keys::{KeyringChange, PoolKeyring};
use tribune_runtime::cluster::ClusterError;
use tribune_runtime::gossip::keys::{KeyringRequest, PoolReport};
use tribune_runtime::gossip::{KeyAction, RELAY_FACTOR_MAX};
use tribune_runtime::server_call::{CallOutcome, ServerCall};
use tribune_state::{Caller, Secret};

use crate::wire::body::BODY_BYTES_FREE;
use crate::wire::params::Params;
use crate::{Api, Call, HttpError, Reply, json_body};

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
    let (relay_factor, is_local_only) =
        (relay_factor(&call.params)?, local_only(&call.params, action)?);
    let datacenter = &api.config.node.datacenter;
    let key = decode_base64(change.key.expose()).map_err(|why| {
        failure(&[true, false].map(|is_wan| format!("{} error: {why}", name(is_wan, datacenter))))
    })?;
    let request =
        KeyringRequest { action, key: Secret::new(key.into()), relay_factor, is_local_only };
    let home = ServerCall::Keyring(request.clone());
    let mut reports = match api.cluster.call(home, call.caller.clone()).await? {
        CallOutcome::Keyring(reports) if !reports.is_empty() => {
            Vec::from_iter(reports.into_iter().map(|report| (datacenter.clone(), Ok(report))))
        }
        _ => return Err(HttpError::internal("gossip is disabled: ports.serf_lan is -1")),
    };
    if !is_local_only {
        let all = api.membership.datacenters().await;
        let others = all.iter().filter(|it| !it.is_named(datacenter));
        let asked = others.map(|it| ask_remote(&api, &it.name, &request, &call.caller));
        reports.extend(join_all(asked).await.into_iter().flatten());
    }
    let (mut pools, mut failures) = (Vec::new(), Vec::new());
    for (datacenter, report) in &reports {
        match report {
            Ok(report) => {
                failures.extend(errors(report, datacenter));
                pools.push(listed(report, datacenter));
            }
            Err(why) => failures.push(format!("{} error: {}", name(false, datacenter), why.text)),
        }
    }
    if !failures.is_empty() {
        return Err(failure(&failures));
    }
    Ok(match action {
        KeyAction::List => Reply::json(&pools, api.layout(&call.params)),
        _ => Reply::done(),
    })
}

/// The report of the agents of another datacenter. None if the token does not count there: then
/// the operator repeats the call in that datacenter.
async fn ask_remote(
    api: &Api,
    datacenter: &str,
    request: &KeyringRequest,
    caller: &Caller,
) -> Option<(String, Result<PoolReport, HttpError>)> {
    let api = match api.in_datacenter(datacenter).await {
        Ok(api) => api?,
        Err(error) => return Some((datacenter.to_owned(), Err(error))),
    };
    let call = ServerCall::Keyring(KeyringRequest { is_local_only: true, ..request.clone() });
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
    Some((datacenter.to_owned(), report))
}

fn relay_factor(params: &Params) -> Result<u8, HttpError> {
    let text = params.get("relay-factor");
    let number: i64 = if text.is_empty() { "0" } else { text }.parse().map_err(|_| {
        HttpError::bad(format!(
            "Error parsing relay factor: strconv.Atoi: parsing {text:?}: invalid syntax"
        ))
    })?;
    u8::try_from(number).ok().filter(|factor| *factor <= RELAY_FACTOR_MAX).ok_or_else(|| {
        HttpError::bad("Invalid relay-factor: Relay factor must be in range: [0, 5]")
    })
}

fn local_only(params: &Params, action: KeyAction) -> Result<bool, HttpError> {
    let text = params.get("local-only");
    match if text.is_empty() { Some(false) } else { parse_bool(text) } {
        None => Err(HttpError::bad(format!(
            "Error parsing local-only: strconv.ParseBool: parsing {text:?}: invalid syntax"
        ))),
        Some(true) if action != KeyAction::List => Err(HttpError::bad(
            "Invalid use of local-only: local-only can only be set for list requests",
        )),
        Some(is_local_only) => Ok(is_local_only),
    }
}

fn name(is_wan: bool, datacenter: &str) -> String {
    if is_wan { "WAN".to_owned() } else { format!("{datacenter} (LAN)") }
}

fn errors(report: &PoolReport, datacenter: &str) -> Vec<String> {
    let PoolReport { nodes, failed, silent, .. } = report;
    let summary = match (failed, silent) {
        (0, 0) => return Vec::new(),
        (0, _) => format!("{}/{nodes} nodes reported success", nodes - silent),
        _ => format!("{failed}/{nodes} nodes reported failure"),
    };
    let of_pool = format!("{} error: {summary}", name(report.is_wan, datacenter));
    let of_nodes = report.messages.iter().map(|(node, why)| format!("{node}: {why}"));
    [of_pool].into_iter().chain(of_nodes).collect()
}

fn failure(errors: &[String]) -> HttpError {
    HttpError::internal(format!("{} errors occurred:\n\t* {}", errors.len(), errors.join("\n\t* ")))
}

fn listed(report: &PoolReport, datacenter: &str) -> PoolKeyring {
    let counts = |count: fn(&(usize, usize)) -> usize| -> BTreeMap<_, _> {
        let keys = report.keys.expose().iter().map(|(key, counts)| (key.clone(), count(counts)));
        keys.filter(|(_, count)| *count > 0).collect()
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
