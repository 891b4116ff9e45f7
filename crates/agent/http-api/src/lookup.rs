//! Reads that handlers make for their own decisions. They are stale reads, which any server answers
//! from its own state. Reads on behalf of a client go through `Api::read` instead.

use tribune_cluster::Read;
use tribune_cluster::shared_answer::Rows;
use tribune_state::catalog::{Catalog, NodeInfo};
use tribune_state::cluster_settings::SystemInfo;
use tribune_state::query::{self, NodeServices, TypedQuery};
use tribune_state::{Caller, NodeName, Query};

use crate::{Api, HttpError};

/// Runs a query as a stale read, which works without a leader.
///
/// # Errors
/// If the cluster fails the request.
pub async fn ask<T>(
    api: &Api,
    caller: &Caller,
    query: TypedQuery<T, impl Into<Query>>,
) -> Result<Rows<T>, HttpError> {
    Ok(api.cluster.read(query, Read::stale(caller)).await?)
}

/// Reads the id of the cluster and the list of its servers.
pub async fn system(api: &Api) -> Result<Rows<SystemInfo>, HttpError> {
    ask(api, &Caller::Anonymous, query::system()).await
}

/// Reads a registered node with its services.
pub async fn node(api: &Api, caller: &Caller, name: NodeName) -> Result<NodeServices, HttpError> {
    Ok(ask(api, caller, query::node(name)).await?.clone())
}

/// Returns a query for all nodes with their services and checks, in order to count them.
///
/// `query::census` is the cheaper query, but servers that run an old version of Tribune do not know
/// it. Those versions do not support ACLs either. So if ACLs are enabled, the servers must be new
/// enough for `query::census`.
pub fn census(api: &Api) -> TypedQuery<Vec<NodeInfo>, Catalog> {
    if api.config.security.acl_enabled {
        query::census()
    } else {
        query::node_infos()
    }
}
