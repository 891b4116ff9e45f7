//! Reads that handlers need for their own decisions: stale ones, which a server answers from its
//! own state. The reads of clients are in `Api::read`.

use tribune_cluster::Read;
use tribune_cluster::shared_answer::Rows;
use tribune_state::catalog::{Catalog, NodeInfo};
use tribune_state::query::{self, NodeServices, TypedQuery};
use tribune_state::system::SystemInfo;
use tribune_state::{Caller, NodeName, Query};

use crate::{Api, HttpError};

/// The newest answer that needs no leader.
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

/// The id and the servers of the cluster.
pub async fn system(api: &Api) -> Result<Rows<SystemInfo>, HttpError> {
    ask(api, &Caller::Anonymous, query::system()).await
}

/// A registered node with its services.
pub async fn node(api: &Api, caller: &Caller, name: NodeName) -> Result<NodeServices, HttpError> {
    Ok(ask(api, caller, query::node(name)).await?.clone())
}

/// All rows, to count them. Servers of versions without access control know only the whole rows.
pub fn census(api: &Api) -> TypedQuery<Vec<NodeInfo>, Catalog> {
    if api.config.security.acl_enabled {
        query::census()
    } else {
        query::node_infos()
    }
}
