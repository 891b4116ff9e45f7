//! Follows a client agent's own node in the catalog, with the agent's own token. If the node is
//! removed or the token is deleted, anti-entropy runs at once. It then registers the node again, or
//! reports that its token is refused. An idle agent would otherwise notice neither for a minute.
//!
//! The leader removes the node of an agent that has left. After a quick restart, that can happen
//! just after the new process has found its services in the catalog.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_agent_core::Request;
use tribune_cluster::{ClusterError, Read, Wait};
use tribune_http_api::Api;
use tribune_local_services::Local;
use tribune_state::catalog::NodeRow;
use tribune_state::{Caller, Index, Source, query};

/// The pause after each answer, so that a burst of registrations causes few reads.
const READ_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed read.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The longest wait of one blocking query.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// What the servers say about this agent's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Registered,
    /// The node does not exist, or the token may not read it.
    Missing,
    /// The leader has created the node at this index, without any services.
    CreatedByLeader(Index),
    TokenUnknown,
}

impl Standing {
    fn of(node: Option<&NodeRow>) -> Standing {
        match node {
            None => Standing::Missing,
            // Only the node's own agent gives it metadata.
            Some(node) if node.meta.is_none() => Standing::CreatedByLeader(node.create_index),
            Some(_) => Standing::Registered,
        }
    }
}

/// Follows the node until the future is dropped.
pub async fn keep_following(api: Arc<Api>, local: Local) {
    let access = &api.security.access;
    let mut tokens = access.tokens.subscribe();
    loop {
        tokio::select! {
            () = follow_with(&api, &local, access.agent_token()) => {}
            Ok(()) = tokens.changed() => {}
        }
    }
}

/// Follows the node with one token. Never returns.
async fn follow_with(api: &Api, local: &Local, token: Caller) {
    let mut previous = Standing::Registered;
    let mut wait = None;
    loop {
        let read = Read {
            wait: wait.take(),
            source: Source::Agent,
            ..Read::stale(&token)
        };
        let node = query::node(api.config.node.name.as_str().into());
        let standing = match api.cluster.read(node, read).await {
            Ok(found) => {
                wait = Some(Wait {
                    // A query with the index 0 would not wait.
                    index: found.shared().answer().index.max(Index(1)),
                    max: WAIT_MAX,
                });
                let node = found.as_ref().map(|(node, _)| &**node);
                Standing::of(node)
            }
            Err(ClusterError::Denied(denial)) if denial.is_unknown_token() => {
                Standing::TokenUnknown
            }
            Err(_) => {
                sleep(RETRY_PAUSE).await;
                continue;
            }
        };

        let has_worsened = standing != previous && standing != Standing::Registered;
        previous = standing;
        // An agent that is leaving must not undo the removal of its node.
        if has_worsened && !api.membership.lan.is_leaving() {
            tracing::debug!(?standing, "comparing this node with the catalog early");
            // Anti-entropy logs and reports its own failures. No pause follows, because the agent
            // must see the node registered in order to notice another removal.
            let _ = local.request(Request::SyncNow).await;
        } else if standing == Standing::TokenUnknown {
            sleep(RETRY_PAUSE).await;
        } else {
            sleep(READ_PAUSE).await;
        }
    }
}
