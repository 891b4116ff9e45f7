//! The HTTP endpoints of the mesh's built-in CA: its roots, its settings, and the certificates of
//! services (*leaves*).
//!
//! Invariant: a private key that a server has generated never leaves the replicated state.
//!
//! Source: recording connect/ca.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};
use tribune_api::flags::parse_bool;
use tribune_api::messages;
use tribune_api::time::GoTime;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_cluster::{ClusterError, Consistency};
use tribune_http_api::api::cached_reads::Cached;
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, options};
use tribune_http_server::Reply;
use tribune_mesh_ca::CaSettings;
use tribune_mesh_control::ControlError;
use tribune_mesh_control::leaves::{self, CurrentLeaf};
use tribune_mesh_model::codec::{Field as _, Opaque};
use tribune_operations::mesh::ca::{CaConfiguration, StoredRoots};
use tribune_server::mesh::NAME_BYTES_MAX;
use tribune_state::Secret;

use super::{reply, sent};

const TYPE_PEM: HeaderValue = HeaderValue::from_static("application/pem-certificate-chain");
/// The value of the `Age` header, in seconds, for a reply whose data is current.
const CURRENT_AGE_S: u64 = 0;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LeafResponse<'a> {
    serial_number: &'a str,
    #[serde(rename = "CertPEM")]
    cert_pem: &'a str,
    #[serde(rename = "PrivateKeyPEM")]
    private_key_pem: &'a str,
    service: &'a str,
    #[serde(rename = "ServiceURI")]
    service_uri: String,
    valid_after: GoTime,
    valid_before: GoTime,
    create_index: u64,
    modify_index: u64,
}

/// Returns the CA roots as JSON or, with the parameter `pem`, as a chain of PEM certificates.
pub async fn roots(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    api.mesh()
        .require_enabled()
        .map_err(|error| HttpError::from(error).with_meta())?;
    let is_pem = match call.params.get("pem") {
        "" => false,
        text => parse_bool(text).ok_or_else(|| HttpError::bad(messages::PEM_NOT_BOOLEAN))?,
    };
    let stored = StoredRoots::read(&api, options).await?;
    let roots = stored.shown(&api);
    let meta = stored.meta;
    if is_pem {
        let chain: String = roots
            .roots
            .iter()
            .map(|root| root.root_cert.as_str())
            .collect();
        return Ok(meta.put(Reply::bytes(StatusCode::OK, TYPE_PEM, chain.into())));
    }
    Ok(meta.put(Reply::json(&roots, api.layout(&call.params))))
}

/// Returns the CA roots through the agent's cache, so that a client agent can answer even while no
/// server is reachable.
///
/// The reply's cache headers are fixed: they report a hit with current data, also if the read has
/// bypassed the cache, as on a server or with `?consistent`.
pub async fn agent_roots(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let mut options = Options::parse(&call, &api.config)?;
    options::own_datacenter(&call.params, &api.config)?;
    api.mesh().require_enabled()?;
    options.read.is_cached =
        options.read.consistency != Consistency::Consistent && !api.config.role.server;
    let stored = StoredRoots::read(&api, options).await?;
    let roots = stored.shown(&api);
    let meta = stored.meta;
    let response = meta.put(Reply::json(&roots, api.layout(&call.params)));
    Ok(Cached::Hit.put(response, CURRENT_AGE_S))
}

/// Returns the CA's configuration.
pub async fn configuration(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    api.mesh().require_enabled()?;
    let MeshOutcome::CaConfig(json) = api.mesh().call(&call.caller, MeshCall::CaConfig).await?
    else {
        return Err(ClusterError::UnknownRequest.into());
    };
    let configuration = json.expose().parse().map_err(|error| {
        HttpError::internal(format!(
            "a server sent an invalid CA configuration: {error}"
        ))
    })?;
    Ok(reply(&api, &call, &Opaque(configuration)))
}

/// Replaces the CA's configuration.
pub async fn configure(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let request: CaConfiguration = sent(&mut call).await?;
    options::own_datacenter(&call.params, &api.config)?;
    api.mesh().require_enabled()?;
    // A client may read the CA configuration and send it back, but must not change its `State`
    // field. As in Consul, the `State` that a client reads is just a copy of the setting
    // `test_state` in `Config`. So detect a change by comparing those two values in the request.
    let test_state = request
        .config
        .as_ref()
        .and_then(|config| config.get("test_state"));
    let changes_state = request.state.is_set() && Some(&request.state.0) != test_state;
    if changes_state {
        return Err(HttpError::bad(
            "Provider State is read-only. It must be omitted or identical to the current value",
        ));
    }
    match &*request.provider {
        "consul" => {}
        name @ ("vault" | "aws-pca") => {
            return Err(HttpError::not_yet(&format!("the CA provider {name}")));
        }
        name => {
            return Err(HttpError::rejected(format!(
                "could not initialize provider: unknown CA provider {name:?}"
            )));
        }
    }
    let warning = request.config.as_ref().and_then(CaSettings::warning);
    api.mesh()
        .call(&call.caller, MeshCall::SetCaConfig(sorted_json(request)))
        .await?;
    match warning {
        Some(warning) => Ok(access::with_warning(Reply::done(), &warning)),
        None => Ok(Reply::done()),
    }
}

/// Returns the request's `Config` object as JSON with sorted keys.
fn sorted_json(request: CaConfiguration) -> Secret<String> {
    let mut config = serde_json::json!(request.config);
    config.sort_all_objects();
    Secret::new(config.to_string())
}

/// Converts the error of a request for a service's certificate. The client chooses only the name,
/// so with a valid name, a failure to sign is the fault of the agent or the cluster.
fn signing_error(service: &str, error: ControlError) -> HttpError {
    let is_valid_name = (1..=NAME_BYTES_MAX).contains(&service.len());
    match error {
        ControlError::Failed(reason) if is_valid_name => HttpError::internal(reason),
        other => other.into(),
    }
}

/// Returns the certificate and the private key of a service. A blocking query waits until the
/// certificate differs from the one that the client has.
pub async fn leaf(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let wait = Options::parse(&call, &api.config)?.read.wait;
    let service = call.rest_text();
    let control = api.mesh();
    control.require_enabled()?;
    let no_host_names: &[String] = &[];
    let deadline = Instant::now() + wait.map(|wait| wait.max).unwrap_or_default();
    let (leaf, is_new) = loop {
        let CurrentLeaf {
            leaf,
            is_new,
            change,
            ..
        } = leaves::current(&control, &call.caller, &service, no_host_names)
            .await
            .map_err(|error| signing_error(&service, error))?;
        let is_wait_over = Instant::now() >= deadline || api.lifecycle.ending.is_cancelled();
        let client_has_leaf = wait.is_some_and(|wait| wait.index.0 == leaf.index);
        if is_wait_over || is_new || !client_has_leaf {
            break (leaf, is_new);
        }
        tokio::select! {
            () = change => {}
            () = sleep_until(deadline) => {}
            () = api.lifecycle.ending.cancelled() => {}
        }
    };
    let body = LeafResponse {
        serial_number: &leaf.info.serial,
        cert_pem: &leaf.chain,
        private_key_pem: leaf.key.expose(),
        service: &service,
        service_uri: leaf.info.uris.concat(),
        valid_after: GoTime::from_unix_secs(leaf.info.not_before_s),
        valid_before: GoTime::from_unix_secs(leaf.info.not_after_s),
        create_index: leaf.index,
        modify_index: leaf.index,
    };
    let cached = if is_new { Cached::Miss } else { Cached::Hit };
    let meta = Meta {
        index: leaf.index,
        ..Meta::default()
    };
    let response = meta.put(reply(&api, &call, &body));
    Ok(cached.put(response, CURRENT_AGE_S))
}
