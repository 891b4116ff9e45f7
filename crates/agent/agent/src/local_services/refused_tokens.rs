//! Tells the gossip pool while the servers refuse a token with which this agent writes the catalog.
//! The catalog cannot say so itself: it keeps the last status that the token could write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_agent_core::Request;
use tribune_cluster::{ClusterError, Consistency};
use tribune_http_api::Api;
use tribune_local_services::Local;
use tribune_replica::agents::REFUSED_TOKEN;
use tribune_state::acl::Resource;
use tribune_state::{Caller, ServiceName};

/// How often the tokens are tried while one is refused.
const RETRY_PAUSE: Duration = Duration::from_secs(4);

/// It asks nothing until a write has been denied.
pub async fn announce(api: Arc<Api>, local: Local) {
    let (mut denials, mut was_refused) = (local.denials(), false);
    while denials.changed().await.is_ok() {
        loop {
            let found = has_refused_token(&api, &local).await;
            if let Ok(is_refused) = found {
                if was_refused && !is_refused {
                    // The denied write would wait for its next attempt.
                    drop(timeout(RETRY_PAUSE, local.request(Request::SyncNow)).await);
                }
                was_refused = is_refused;
                let tag = [(REFUSED_TOKEN, is_refused.then_some("1"))];
                if api.membership.lan.set_tags(tag).await.is_err() {
                    return;
                }
            }
            sleep(RETRY_PAUSE).await;
            if found == Ok(false) {
                break;
            }
        }
    }
}

/// This asks the servers, since a client agent remembers the permissions of a deleted token.
async fn has_refused_token(api: &Api, local: &Local) -> Result<bool, ClusterError> {
    // By its secret: a token, and the services that it writes. None stands for the node.
    let mut tokens = BTreeMap::<String, (Caller, Vec<Option<ServiceName>>)>::new();
    let of_agent = Some(api.security.access.agent_token()).filter(|token| !token.is_anonymous());
    let registered = local.registrations().await.into_iter();
    let registered = registered.map(|item| (item.caller, item.service));
    for (caller, row) in registered.chain(of_agent.map(|caller| (caller, None))) {
        let (_, written) = tokens.entry(caller.expose().to_owned()).or_insert((caller, Vec::new()));
        written.push(row.map(|row| row.service.clone()));
    }
    for (caller, written) in tokens.into_values() {
        let rights = match api.cluster.rights(caller, Consistency::Default).await {
            Err(ClusterError::Denied(_)) => return Ok(true),
            rights => rights?,
        };
        let may_write = |service: &Option<ServiceName>| match service {
            Some(service) => rights.allows(Resource::Service.write(service)),
            None => rights.allows(Resource::Node.write(&api.config.node.name)),
        };
        if !written.iter().all(may_write) {
            return Ok(true);
        }
    }
    Ok(false)
}
