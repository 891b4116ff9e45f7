//! `/v1/operator/features` and `/v1/operator/feature/NAME`: the feature gates of the cluster.
//! A feature gate is a switch that turns an experimental feature on or off.
//!
//! Source: Consul 2.1 documentation, "Feature gate operator HTTP API".

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use tribune_api::decode::{Unknown, decode};
use tribune_api::messages;
use tribune_api::operator::feature::{
    FeatureGate, FeatureGateChange, FeatureGateChanged, GATES, is_known,
};
use tribune_cluster::Read;
use tribune_http_api::meta::Meta;
use tribune_http_api::options::{Options, parse_u64};
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_http_server::body::too_large;
use tribune_ordering::CollectOrdered as _;
use tribune_state::cluster_settings::{FeatureGates, FeatureGatesSet, GateSource, SystemCommand};
use tribune_state::{Command, Index, Outcome, query};

/// The limit of a request body, which has one field.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The response header that is set while the cluster has not initialized its feature gates.
const UNINITIALIZED: HeaderName = HeaderName::from_static("x-consul-feature-gates-uninitialized");

/// Lists all feature gates.
pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let (meta, gates) = read_gates(&api, &options).await?;
    let descriptions = match &gates {
        Some(gates) => GATES.map(|(name, _)| describe(name, gates)).to_vec(),
        None => Vec::new(),
    };
    let mut reply = meta.put(Reply::json(&descriptions, api.layout(&call.params)));
    if gates.is_none() {
        reply
            .headers
            .insert(UNINITIALIZED, HeaderValue::from_static("true"));
    }
    Ok(reply)
}

/// Returns the feature gate whose name is in the path.
pub async fn read(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let name = gate_name(&call)?;
    let (meta, gates) = read_gates(&api, &options).await?;
    let gate = describe(&name, &gates.ok_or_else(uninitialized)?);
    Ok(meta.put(Reply::json(&gate, api.layout(&call.params))))
}

/// Enables or disables a feature gate. A non-zero `cas` must equal the index of the last change to
/// any gate.
pub async fn set(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let write = options::write(&call, &api.config)?;
    let layout = api.layout(&call.params);
    let name = gate_name(&call)?;
    let cas = expected_index(&call)?;
    let body = call.body.read(BODY_BYTES_MAX, too_large).await?;
    let change: FeatureGateChange = decode(&body, Unknown::Refuse)
        .map_err(|error| HttpError::bad(format!("error parsing the feature gate: {error}")))?;
    let options = Options {
        read: Read {
            datacenter: write.datacenter.clone(),
            ..Read::of(&write.caller)
        },
        ..Options::default()
    };
    let (_, gates_before) = read_gates(&api, &options).await?;
    if gates_before.is_none() {
        return Err(uninitialized());
    }
    let set = FeatureGatesSet {
        gates: [(name.clone(), change.enabled)].into_iter().collect_map(),
        source: GateSource::Operator,
        cas,
    };
    let command = Command::System(SystemCommand::FeatureGates(Box::new(set)));
    let applied = match api.cluster.propose(command, write).await? {
        Outcome::Flag(is_done) => is_done,
        Outcome::Refused(refusal) => return Err(refusal.into()),
        other => return Err(HttpError::internal(format!("unexpected outcome {other:?}"))),
    };
    let (_, gates_after) = read_gates(&api, &options).await?;
    let feature = describe(&name, &gates_after.ok_or_else(uninitialized)?);
    Ok(Reply::json(
        &FeatureGateChanged { applied, feature },
        layout,
    ))
}

/// Parses the `cas` parameter. Returns `None` if it is absent or zero.
fn expected_index(call: &Call) -> Result<Option<Index>, HttpError> {
    let text = call.params.get("cas");
    if text.is_empty() {
        return Ok(None);
    }
    match parse_u64(text) {
        Some(0) => Ok(None),
        Some(index) => Ok(Some(Index(index))),
        None => Err(HttpError::bad(format!(
            "error parsing cas value: {}",
            messages::not_a_u64(text)
        ))),
    }
}

/// Returns the name of the feature gate at the end of the path. Fails if there is no such gate.
fn gate_name(call: &Call) -> Result<String, HttpError> {
    let name = call.rest_or("the path must end with the name of a feature gate")?;
    if is_known(&name) {
        return Ok(name);
    }
    Err(HttpError::rejected(format!(
        "unknown feature gate {name:?}"
    )))
}

fn uninitialized() -> HttpError {
    let message = "there are no feature gates until all servers have version 2.1: try again later";
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

/// Reads the feature gates, which are `None` until the cluster has initialized them.
async fn read_gates(
    api: &Api,
    options: &Options,
) -> Result<(Meta, Option<FeatureGates>), HttpError> {
    let gates = api.read(query::feature_gates(), options).await?;
    Ok((api.meta(gates.shared(), options), gates.clone()))
}

/// Describes a feature gate and its state. The field `eligible` says whether all servers are new
/// enough to support the feature. It is always true, because a cluster has gates only once all of
/// its servers support them.
fn describe(name: &str, gates: &FeatureGates) -> FeatureGate {
    let setting = gates.gates.get(name);
    let is_enabled = setting.is_some_and(|setting| setting.is_enabled);
    let (source, reason) = match setting.map(|setting| setting.source) {
        None => ("registry-default", "default"),
        Some(GateSource::Bootstrap) => ("bootstrap", "bootstrap"),
        Some(GateSource::Operator) => ("operator", "operator"),
    };
    let description = GATES
        .iter()
        .find(|(gate, _)| *gate == name)
        .map(|(_, text)| *text);
    FeatureGate {
        name: name.to_owned(),
        stage: "experimental".to_owned(),
        min_version: MIN_VERSION.to_owned(),
        default_enabled: false,
        before_minimum_version: "disabled".to_owned(),
        description: description.unwrap_or_default().to_owned(),
        owner: "mesh".to_owned(),
        desired_enabled: is_enabled,
        effective_enabled: is_enabled,
        eligible: true,
        source: source.to_owned(),
        reason: format!(
            "{reason}-{}",
            if is_enabled { "enabled" } else { "disabled" }
        ),
        policy_index: gates.index.0,
        status_index: gates.index.0,
    }
}

/// The first version with feature gates.
const MIN_VERSION: &str = "2.1.0";
