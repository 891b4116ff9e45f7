//! Looks up a token in the primary datacenter when a request in a secondary uses a token that has
//! not been copied yet. To *copy* is to replicate from the primary, and `CopyScope::Access` stands
//! for the replicated ACL data.

use std::sync::Arc;

use tokio::time::{sleep, timeout};
use tribune_cluster::{Cluster, ClusterError, Read};
use tribune_federation::token_lookup::{self, Lookup};
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_state::acl::{AclKind, AclQuery};
use tribune_state::replication::{CopyDetail, CopyQuery, CopyScope};
use tribune_state::{Caller, Query, Source, query};

use super::{COPY_WAIT_MAX, CurrentContext, REQUEST_POLL_INTERVAL, follow, link, state, store};
use crate::Server;

/// True if a request needs [`look_up`] first. Most requests do not, because they carry a known
/// token or no token.
pub fn is_needed(server: &Server, caller: &Caller) -> bool {
    matches!(caller, Caller::Token(_))
        && server.shared.view().has_acl_copies()
        && token_lookup::is_needed(CurrentContext::of(server).context(), caller)
}

/// True if a read may need a token that only the primary datacenter has, either as the caller's
/// token or as its result. The read must then go through [`prepare`] before it is answered.
pub fn concerns(server: &Server, query: &Query, caller: &Caller) -> bool {
    matches!(query, Query::Acl(AclQuery::Get(AclKind::Token, _))) || is_needed(server, caller)
}

/// A secondary datacenter may not have every ACL token of the primary. Call this before answering a
/// read, to handle the two ways in which the read can depend on a missing token:
///
/// - The query asks for a token that is not stored here. This function returns a handle to the
///   primary datacenter, to which the read must be forwarded.
/// - The read is authenticated with a token that is unknown here. This function tries to fetch that
///   token from the primary.
///
/// A result of `None` means that the read should be answered in this datacenter.
pub async fn prepare(
    server: &Server,
    query: &Query,
    read: &Read,
) -> Result<Option<Arc<dyn Cluster>>, ClusterError> {
    let current = CurrentContext::of(server);
    let caller = &read.caller;
    let context = current.context();
    // A read of an ACL token that is missing in this datacenter may be forwarded to the primary
    // datacenter below. Two kinds of reads must not be:
    //
    // - A read with `Source::Agent`. That value marks internal reads, as opposed to those of API
    //   clients. A forwarded read gets it too, so that it cannot be forwarded in a loop.
    // - A read that this server makes on its own behalf (`Caller::Server`). It has no token, so the
    //   primary would treat it as anonymous.
    let may_forward = read.source != Source::Agent && *caller != Caller::Server;
    // A secondary datacenter may replicate the primary's policies and roles (`has_acl_copies`)
    // while token replication is turned off (`lacks_tokens`). It then has only some of the tokens.
    // So if the query asks for a token that is missing here, forward the query to the primary.
    if let Query::Acl(AclQuery::Get(AclKind::Token, id)) = query
        && may_forward
        && !context.is_primary()
        && context.lacks_tokens()
        && context.view.has_acl_copies()
        && context.view.acl().get(AclKind::Token, id).is_none()
    {
        return Ok(Some(link(server, context.primary()).await?));
    }
    look_up(server, caller).await;
    Ok(None)
}

/// If this secondary datacenter does not know the caller's ACL token, tries to fetch it from the
/// primary and store it. A failure is not reported: the token simply remains unknown here.
pub async fn look_up(server: &Server, caller: &Caller) {
    // Do not ask the primary datacenter for the token while ACL replication fails. The primary may
    // be down, or may have been replaced by an unrelated cluster.
    if is_needed(server, caller)
        && is_acl_replication_working(server)
        && let Ok(_permit) = state(server).lookups.try_acquire()
    {
        let _ = timeout(COPY_WAIT_MAX, fetch(server, caller)).await;
    }
}

fn is_acl_replication_working(server: &Server) -> bool {
    state(server)
        .status(&CopyScope::Access)
        .is_some_and(|status| status.error.is_none())
}

/// Fetches the caller's ACL token from the primary datacenter, and stores it in this one. Returns
/// `None` if the primary cannot be reached or rejects the token, or if the local write fails.
async fn fetch(server: &Server, caller: &Caller) -> Option<()> {
    let primary = CurrentContext::of(server).context().primary().to_owned();
    let query = CopyQuery {
        scope: CopyScope::Access,
        after: None,
        detail: CopyDetail::OwnToken,
    };
    loop {
        // Ask the primary datacenter for the caller's token with a replication query. Storing that
        // query's answer takes a log format that older versions of Tribune cannot read. So use the
        // query only if all servers of this datacenter are upgraded, which `has_begun` tells us.
        // Otherwise `answer` is `None`, and the code below falls back to a plain ACL query.
        let tracks_writes = server.view().copies().has_begun();
        let answer = if tracks_writes {
            let no_wait = None;
            follow::changes(server, &primary, query.clone(), caller, no_wait)
                .await
                .ok()?
        } else {
            None
        };
        // There is no answer if this datacenter or the primary runs an older version of Tribune. In
        // that case, fetch the token with the plain ACL query, which every version understands.
        let mut legacy_token = None;
        if answer.is_none() {
            let remote: Arc<dyn Cluster> = link(server, &primary).await.ok()?;
            let rows = remote
                .read(query::acl(AclQuery::OwnToken), Read::of(caller))
                .await
                .ok()?;
            legacy_token = rows.first().cloned();
        }

        // Act on the primary's answer. A `break` returns to the outer loop, which sends the primary
        // a new query.
        loop {
            let current = CurrentContext::of(server);
            let step = match &answer {
                Some(answer) => token_lookup::step(current.context(), answer),
                // Some servers run an older version of Tribune, so the token was fetched from the
                // primary with a plain ACL query. `earlier_step` lets this datacenter store the
                // token only once its policies and roles have been replicated. Without one of its
                // deny rules, the token could allow too much.
                None => token_lookup::earlier_step(current.context(), legacy_token.as_ref()?),
            };
            match step {
                Lookup::Done => return Some(()),
                Lookup::Wait => sleep(REQUEST_POLL_INTERVAL).await,
                Lookup::AskAgain => break,
                Lookup::Store(command) => {
                    let is_stored = store(server, &primary, vec![command]).await.ok()?;
                    if is_stored {
                        return Some(());
                    }
                    // The token was not stored, because a concurrent write has changed the local
                    // data. What the primary datacenter sent us may be outdated by now, so ask it
                    // for the token again.
                    break;
                }
            }
        }
    }
}
