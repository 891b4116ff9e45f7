//! `/v1/connect/ca/roots`: the root certificates of the CA. `/v1/imported-services`.
//! Invariant: a private key never leaves the state.

use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use tribune_api::connect::CaRoots;
use tribune_api::flags::parse_bool;
use tribune_api::messages;
use tribune_runtime::cluster::Read;
use tribune_runtime::tls::built_in::cluster_of;
use tribune_state::{Caller, Query, query};

use crate::endpoints::convert;
use crate::meta::Meta;
use crate::options::Options;
use crate::{Api, Call, HttpError, Reply, lookup};

const TYPE_PEM: HeaderValue = HeaderValue::from_static("application/pem-certificate-chain");

pub async fn roots(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    if !api.config.security.connect_enabled {
        return Err(HttpError::internal(messages::CONNECT_DISABLED).with_meta());
    }
    let pem = match call.params.get("pem") {
        "" => false,
        text => parse_bool(text).ok_or_else(|| HttpError::bad(messages::PEM_NOT_BOOLEAN))?,
    };
    let (meta, roots) = read(&api, &options).await?;
    if pem {
        let chain: String = roots.roots.iter().map(|root| root.root_cert.as_str()).collect();
        return Ok(meta.put(Reply::bytes(StatusCode::OK, TYPE_PEM, Bytes::from(chain))));
    }
    Ok(meta.put(Reply::json(&roots, api.layout(&call.params))))
}

/// The services of other clusters: none, since there are no peerings.
///
/// Source: the Go client's `ImportedServices`.
pub async fn imported_services(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let shared = api.ask(Query::System, &options).await?;
    let none: [(); 0] = [];
    Ok(api.meta(&shared, &options).put(Reply::json(&none, api.layout(&call.params))))
}

/// The roots and the headers of their answer.
///
/// # Errors
/// Those of the cluster.
pub async fn read(api: &Api, options: &Options) -> Result<(Meta, CaRoots), HttpError> {
    let read = Read { caller: Caller::Anonymous, ..options.read.clone() };
    let rows = api.read(query::ca_roots(), &Options { read, ..*options }).await?;
    let meta = api.meta(rows.shared(), options);
    let active = rows.iter().find(|root| root.active);
    let cluster_id = match active.and_then(|root| cluster_of(&root.root_cert)) {
        Some(id) => id,
        None => lookup::system(api).await?.cluster_id,
    };
    let roots = CaRoots {
        active_root_id: active.map(|root| root.id.clone()).unwrap_or_default(),
        trust_domain: format!("{cluster_id}.consul"),
        roots: rows.iter().map(|row| convert::ca_root(row)).collect(),
    };
    Ok((meta, roots))
}
