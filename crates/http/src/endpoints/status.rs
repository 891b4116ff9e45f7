//! `/v1/status/`: the leader and the voters as this server knows them. These routes answer without
//! a leader, and have no index.

use std::sync::Arc;

use tribune_api::operator::Connection;

use crate::{Api, Call, HttpError, Reply, options};

pub async fn leader(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let leader = api.cluster.status().leader.unwrap_or_default();
    Ok(Reply::json(&leader, api.layout(&call.params)))
}

pub async fn peers(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    Ok(Reply::json(&api.cluster.status().peers, api.layout(&call.params)))
}

/// Consul has no such route.
pub async fn connection(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::own_datacenter(&call.params, &api.config)?;
    let server = api.cluster.current_server().map(|it| it.to_string()).unwrap_or_default();
    let leader = api.cluster.status().leader.unwrap_or_default();
    Ok(Reply::json(&Connection { server, leader }, api.layout(&call.params)))
}
