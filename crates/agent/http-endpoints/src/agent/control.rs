//! `/v1/agent/`: the operator commands reload, leave, join and force-leave. A reload and the
//! shutdown after a leave are carried out by `run.rs` in the `agent` crate.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::HeaderName;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tribune_api::agent::RESTART_KEYS_HEADER;
use tribune_api::flags::parse_bool;
use tribune_api::messages;
use tribune_base::task::boxed;
use tribune_cluster::Read;
use tribune_config::GossipPool;
use tribune_http_api::{Api, Call, HttpError, lookup, options};
use tribune_http_server::Reply;
use tribune_operations::join::reach;
use tribune_replica::agents::is_server;
use tribune_state::catalog::{CatalogCommand, CheckStatus, Deregister, SERF_HEALTH};
use tribune_state::cluster_settings::{LeaveReason, SystemInfo};
use tribune_state::{Command, Outcome, query};

use crate::operator;

/// How long `force-leave` keeps asking the leader to remove a server. The leader refuses until it
/// has heard nothing from that server for three seconds. This limit is a little longer, so that a
/// server that has only just stopped can be removed.
const STOP_NOTICED_TIME_MAX: Duration = Duration::from_secs(4);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Leaves the cluster and the gossip pool, and stops the agent after the answer is sent.
pub async fn leave(api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    // Leave in a separate task, which continues if the client disconnects. An agent must not keep
    // running after it has only half left.
    let leaving = tokio::spawn(boxed(async move {
        api.cluster.leave().await;
        tokio::join!(api.membership.lan.leave(), api.membership.wan.leave());
        api.lifecycle.leave.cancel();
    }));
    leaving
        .await
        .map_err(|error| HttpError::internal(error.to_string()))?;
    Ok(Reply::done())
}

/// Reloads the configuration. Responds once the new one is active, or with the error that kept the
/// old one in place. A header names the keys that need a restart, because Consul's clients expect
/// an empty body.
pub async fn reload(api: Arc<Api>, _call: Call) -> Result<Reply, HttpError> {
    let stopping = || HttpError::internal("agent is stopping");
    let (result_sender, result_receiver) = oneshot::channel();
    api.lifecycle
        .reload
        .send(result_sender)
        .await
        .map_err(|_| stopping())?;
    let reloaded = result_receiver.await.map_err(|_| stopping())?;
    let outcome = reloaded.map_err(|error| HttpError::rejected(error.to_string()))?;
    if outcome.restart_keys.is_empty() {
        return Ok(Reply::done());
    }
    let header = HeaderName::from_static(RESTART_KEYS_HEADER);
    Ok(Reply::done().with_text(header, &outcome.restart_keys.join(",")))
}

/// Joins the LAN gossip pool through the agent at the given address. With `wan`, joins the pool of
/// the servers of all datacenters instead.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/node.txt.
pub async fn join(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = call.rest_text();
    let is_wan = call.params.has("wan");
    let pool = if is_wan {
        GossipPool::Wan
    } else {
        GossipPool::Lan
    };
    let port = pool.default_port();
    // Resolving the host name can block a thread for long. The main runtime needs its blocking
    // threads to save service registrations, so use the runtime for slow work.
    let reached = api
        .long_work
        .run(async move { reach(&name, port).await })
        .await?;
    let failed = |message: String| HttpError::rejected(messages::one_error(&message));
    let address = reached.map_err(|error| failed(error.to_string()))?;
    let joined = if is_wan {
        api.membership.wan.join(address).await
    } else {
        api.membership.lan.join(address).await
    };
    joined.map_err(|error| {
        failed(messages::join_failed(
            &address.to_string(),
            &error.to_string(),
        ))
    })?;
    Ok(Reply::done())
}

/// Handles `force-leave`, which removes a failed agent from the gossip pool and, if it is a server,
/// from the Raft cluster. An agent that is still running stays.
///
/// The node is first removed from the WAN pool. Then the first of these places that knows the node
/// handles it: the LAN pool, the Raft servers, the catalog. The request fails only if the name is
/// found nowhere, or a removal fails.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/node.txt; Consul 2.1 documentation,
/// "Agent HTTP API".
pub async fn force_leave(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    // Unlike `join`, this endpoint reads the value of `wan`, so `wan=false` turns it off.
    let is_wan_only = call
        .params
        .find("wan")
        .is_some_and(|text| parse_bool(text) != Some(false));
    let name = call.rest_text();
    let prune = call.params.has("prune");
    let lan_pool = &api.membership.lan;
    let wan_pool = &api.membership.wan;
    let datacenter = &api.config.node.datacenter;

    // A server can be a member of both gossip pools, so always try to remove the node from the WAN
    // pool. The query parameter `wan` only says to leave the LAN pool alone.
    let has_left_wan = wan_pool.force_leave(&name, datacenter, prune).await;
    if !is_wan_only {
        let lan_member = lan_pool
            .members()
            .into_iter()
            .find(|member| *member.name == *name);
        if let Some(member) = lan_member {
            if is_server(&member) {
                remove_server(&api, &call, &name).await?;
            }
            let result = lan_pool.force_leave(&name, prune).await;
            result.map_err(|error| HttpError::internal(error.to_string()))?;
            return Ok(Reply::done());
        }
        // The node may be missing from this agent's gossip pool because it failed before this agent
        // started. So also look for it among the Raft servers and in the catalog.
        if is_other_server(&api, &name).await {
            // The leader also removes the server's node from the catalog.
            remove_server(&api, &call, &name).await?;
            return Ok(Reply::done());
        }
        if is_failed_in_catalog(&api, &call, &name).await {
            remove_node(&api, &call, &name).await?;
            return Ok(Reply::done());
        }
    }
    if has_left_wan {
        return Ok(Reply::done());
    }
    // When Consul searches the WAN pool, its error message shows an empty name.
    let name_in_error = if is_wan_only { "" } else { name.as_str() };
    Err(HttpError::rejected(messages::no_such_member(name_in_error)))
}

/// Returns whether `name` is a server of the cluster other than this agent.
async fn is_other_server(api: &Api, name: &str) -> bool {
    let system = lookup::system(api).await;
    name != api.config.node.name.as_str()
        && system.is_ok_and(|system| system.servers.iter().any(|row| row.name.as_str() == name))
}

/// Returns whether a node's `serfHealth` check is critical. Returns false if the catalog cannot be
/// read, or if the caller may not see the node.
async fn is_failed_in_catalog(api: &Api, call: &Call, name: &str) -> bool {
    let checks = api
        .cluster
        .read(query::node_checks(name.into()), Read::of(&call.caller))
        .await;
    checks.is_ok_and(|checks| {
        checks
            .iter()
            .any(|check| check.status == CheckStatus::Critical && check.id.as_str() == SERF_HEALTH)
    })
}

/// Asks the leader to remove a server from the Raft cluster, and retries until the leader has had
/// time to notice that the server has stopped. If the leader still refuses, the server is running
/// and is meant to stay, so this returns `Ok` too.
async fn remove_server(api: &Api, call: &Call, name: &str) -> Result<(), HttpError> {
    let Some(raft_id) = raft_id(&*lookup::system(api).await?, name) else {
        return Ok(());
    };
    let reason = if call.params.has("prune") {
        LeaveReason::Pruned
    } else {
        LeaveReason::Gone
    };
    let deadline = Instant::now() + STOP_NOTICED_TIME_MAX;
    loop {
        let outcome = operator::let_leave(api, call, raft_id, reason).await?;
        let is_refused = matches!(outcome, Outcome::Flag(false));
        // The leader refuses to remove a server that it believes to be running, so retry until the
        // deadline. Retrying is pointless if the server has left in the meantime, or if the server
        // is this agent, which really is running.
        if !is_refused || Instant::now() >= deadline || !is_other_server(api, name).await {
            return Ok(());
        }
        sleep(STOP_POLL_INTERVAL).await;
    }
}

/// Deregisters a node from the catalog, with all of its services and checks.
async fn remove_node(api: &Api, call: &Call, name: &str) -> Result<(), HttpError> {
    let node = Deregister {
        node: name.into(),
        service_id: None,
        check_id: None,
    };
    let command = Command::Catalog(CatalogCommand::Deregister(node));
    match api
        .cluster
        .propose(command, options::write(call, &api.config)?)
        .await?
    {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Finds the Raft id of the server called `name`. `system` lists the cluster's current servers and
/// those that have left, and both lists are searched. Returns `None` if neither has the name.
fn raft_id(system: &SystemInfo, name: &str) -> Option<u64> {
    let current = system.servers.iter().map(|row| &**row);
    let former = system.left_servers.iter().map(|left| &left.server);
    current
        .chain(former)
        .find(|row| row.name.as_str() == name)
        .map(|row| row.raft_id)
}
