//! Prepares a request in a secondary datacenter whose token has not been copied yet.

use std::sync::Arc;

use tokio::time::{sleep, timeout};
use tribune_cluster::{Cluster, ClusterError, Read};
use tribune_federation::token_lookup::{self, Lookup};
use tribune_replica::requests::ServerAccess as _;
use tribune_state::acl::{AclKind, AclQuery};
use tribune_state::copies::{CopyDetail, CopyQuery, CopyScope};
use tribune_state::{Caller, Query, Source, query};

use super::{COPY_WAIT_MAX, REQUEST_POLL_INTERVAL, SiteNow, follow, link, state, store};
use crate::Server;

/// True if a request needs [`look_up`] first. Most have a known token, or none.
pub fn is_needed(server: &Server, caller: &Caller) -> bool {
    matches!(caller, Caller::Token(_))
        && server.shared.view().has_acl_copies()
        && token_lookup::is_needed(SiteNow::of(server).site(), caller)
}

/// True if a read needs [`prepare`].
pub fn concerns(server: &Server, query: &Query, caller: &Caller) -> bool {
    matches!(query, Query::Acl(AclQuery::Get(AclKind::Token, _))) || is_needed(server, caller)
}

/// Prepares a read. Returns the primary if only it has the rows.
pub async fn prepare(
    server: &Server,
    query: &Query,
    read: &Read,
) -> Result<Option<Arc<dyn Cluster>>, ClusterError> {
    let now = SiteNow::of(server);
    let caller = &read.caller;
    let site = now.site();
    if let Query::Acl(AclQuery::Get(AclKind::Token, id)) = query
        && !site.is_primary()
        && site.lacks_tokens()
        && *caller != Caller::Server
        && site.view.has_acl_copies()
        && site.view.acl().get(AclKind::Token, id).is_none()
        // Another datacenter has passed it on already.
        && read.source != Source::Agent
    {
        return Ok(Some(link(server, site.primary()).await?));
    }
    look_up(server, caller).await;
    Ok(None)
}

/// Copies the token of a caller, if the primary has it. Otherwise it stays unknown.
pub async fn look_up(server: &Server, caller: &Caller) {
    // While copying fails, the primary may be down, or be another cluster.
    if is_needed(server, caller)
        && is_following(server)
        && let Ok(_turn) = state(server).lookups.try_acquire()
    {
        let _ = timeout(COPY_WAIT_MAX, fetch(server, caller)).await;
    }
}

fn is_following(server: &Server) -> bool {
    state(server)
        .status(&CopyScope::Access)
        .is_some_and(|status| status.error.is_none())
}

async fn fetch(server: &Server, caller: &Caller) -> Option<()> {
    let primary = SiteNow::of(server).site().primary().to_owned();
    let query = CopyQuery {
        scope: CopyScope::Access,
        after: None,
        detail: CopyDetail::OwnToken,
    };
    loop {
        let has_begun = server.view().copies().has_begun();
        let answer = if has_begun {
            follow::changes(server, &primary, query.clone(), caller, None)
                .await
                .ok()?
        } else {
            None
        };
        let mut earlier = None;
        if answer.is_none() {
            let there: Arc<dyn Cluster> = link(server, &primary).await.ok()?;
            let rows = there
                .read(query::acl(AclQuery::OwnToken), Read::of(caller))
                .await
                .ok()?;
            earlier = rows.first().cloned();
        }
        loop {
            let now = SiteNow::of(server);
            let step = match &answer {
                Some(answer) => token_lookup::step(now.site(), answer),
                None => token_lookup::earlier_step(now.site(), earlier.as_ref()?),
            };
            match step {
                Lookup::Done => return Some(()),
                Lookup::Wait => sleep(REQUEST_POLL_INTERVAL).await,
                Lookup::AskAgain => break,
                Lookup::Store(command) => {
                    if store(server, &primary, vec![command]).await.ok()? {
                        return Some(());
                    } else {
                        break;
                    }
                }
            }
        }
    }
}
