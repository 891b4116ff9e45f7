//! The methods `ConnectCA.*`: the roots of the built-in CA, its settings, and certificates.
//!
//! Invariant: no reply contains a private key, not even one that an operator has configured.

pub(super) mod sign;

use hyper::Method as HttpMethod;
use serde::{Deserialize, Serialize};
use tribune_api::connect::CaRoots;
use tribune_api::schema::is_same_field;
use tribune_consul_wire::{QueryMeta, Reply, RpcError, msgpack};
use tribune_http_api::HttpError;
use tribune_operations::mesh::ca::{CaConfiguration, StoredRoots};

use crate::Context;
use crate::route::RouteRequest;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "ConnectCA.Roots", roots),
    method!(Write, "ConnectCA.Sign", sign::sign),
    method!(Read, "ConnectCA.ConfigurationGet", configuration),
    method!(Write, "ConnectCA.ConfigurationSet", configure),
];

const CONFIGURATION_ROUTE: &str = "/v1/connect/ca/configuration";

async fn roots(context: Context, (): ()) -> Result<Reply, RpcError> {
    // An agent with `auto_encrypt` watches the roots even if the mesh is disabled.
    if !context.api.config.security.signs_certificates {
        context
            .api
            .mesh()
            .require_enabled()
            .map_err(HttpError::from)?;
    }

    let stored = StoredRoots::read(&context.api, context.read_options()).await?;
    let rows = stored.own.share();
    let meta = stored.meta.clone();
    let api = context.api.clone();
    // `shared_fields` below caches the encoded reply, and reuses it for calls that have the same
    // `rows` and the same `cache_key`. So `cache_key` must contain everything besides `rows` that
    // the reply depends on.
    let trusted_roots: Vec<_> = stored
        .trust
        .roots
        .iter()
        .map(|root| (&root.id, root.active))
        .collect();
    let cache_key = format!(
        "{} {trusted_roots:?} {}",
        stored.cluster_id,
        stored.trust.chain.concat()
    );
    let encode = move |_rows: &_| Ok(msgpack::encode(&for_agents(stored.shown(&api)))?);
    let fields = context.shared_fields(&rows, &cache_key, encode).await?;
    Reply::with_encoded(meta.into(), &fields)
}

/// Reads the current CA roots without blocking, even if the call carries an index to wait for.
pub(super) async fn current_roots(context: &Context) -> Result<(QueryMeta, CaRoots), RpcError> {
    let mut options = context.read_options();
    options.read.wait = None;
    let stored = StoredRoots::read(&context.api, options).await?;
    let roots = for_agents(stored.shown(&context.api));
    Ok((stored.meta.into(), roots))
}

/// Adds the cluster id and the signing key's id to the roots, as Consul's agents expect them.
fn for_agents(mut roots: CaRoots) -> CaRoots {
    let cluster_id = cluster_id(&roots);
    for root in &mut roots.roots {
        root.external_trust_domain.clone_from(&cluster_id);
        // A Consul agent keeps renewing its leaf certificates unless `signing_key_id` names the key
        // that signed them. In a secondary datacenter, that is the key of the intermediate CA, so
        // report its id.
        let issuer = root
            .intermediate_certs
            .as_ref()
            .and_then(|chain| chain.last());
        if let Some(key_id) = issuer.and_then(|pem| tribune_pki::key_id(pem)) {
            root.signing_key_id = key_id;
        }
    }
    roots
}

/// Extracts the cluster id from the trust domain, which has the form `ID.consul`.
fn cluster_id(roots: &CaRoots) -> String {
    roots.trust_domain.trim_end_matches(".consul").to_owned()
}

#[derive(Serialize)]
struct ConfigurationReply {
    /// Consul's agents expect the cluster id next to the CA's configuration. It is a separate field
    /// because `CaConfiguration`, which comes from the HTTP API, does not contain it.
    #[serde(rename = "ClusterID")]
    cluster_id: String,
    #[serde(flatten)]
    configuration: CaConfiguration,
}

async fn configuration(context: Context, (): ()) -> Result<Reply, RpcError> {
    let response = RouteRequest::new(&context, HttpMethod::GET, CONFIGURATION_ROUTE)
        .send()
        .await;
    let mut configuration: CaConfiguration = response.json()?;
    if let Some(config) = &mut configuration.config {
        config.retain(|key, _| !is_same_field(key, "PrivateKey"));
    }
    let (_, roots) = current_roots(&context).await?;
    let cluster_id = cluster_id(&roots);
    Reply::of(&ConfigurationReply {
        cluster_id,
        configuration,
    })
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConfigureArguments {
    config: CaConfiguration,
}

async fn configure(context: Context, arguments: ConfigureArguments) -> Result<Reply, RpcError> {
    let request = RouteRequest::new(&context, HttpMethod::PUT, CONFIGURATION_ROUTE);
    request.json(&arguments.config)?.send().await.check()?;
    Reply::of(&())
}
