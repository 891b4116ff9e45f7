//! Looks up a token in the primary datacenter when a request in a secondary uses a token that has
//! not been copied yet. To *copy* is to replicate from the primary, and `CopyScope::Access` stands
//! for the replicated ACL data.
//!
//! `is_needed` and `look_up` deal with the token that authenticates a request. `concerns` and
//! `prepare` do the same for a read, and also cover a read that asks for a token by its id.

use std::sync::Arc;

use tokio::time::{sleep, timeout};
use tribune_cluster::{Cluster, ClusterError, Read};
use tribune_federation::token_lookup::{self as rules, Lookup};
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
        && rules::is_needed(CurrentContext::of(server).context(), caller)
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
    // With token replication turned off, a secondary replicates the primary's policies and roles.
    // It stores one of the primary's tokens only after a client has used that token here.
    let has_only_some_tokens =
        || !context.is_primary() && context.lacks_tokens() && context.view.has_acl_copies();
    if let Query::Acl(AclQuery::Get(AclKind::Token, id)) = query
        && may_forward
        && has_only_some_tokens()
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
    // be down, or may have been replaced by an unrelated cluster. The permit limits the number of
    // concurrent lookups: without one, the token remains unknown for this request.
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
    'ask_primary: loop {
        // Storing the answer to a replication query takes a log format that older versions of
        // Tribune cannot read. So use that query only if all servers of this datacenter are
        // upgraded.
        let are_all_upgraded = server.view().copies().has_begun();
        let answer = if are_all_upgraded {
            let no_wait = None;
            let reply = follow::changes(server, &primary, query.clone(), caller, no_wait).await;
            // Give up on the token if the request to the primary fails. The reply is `Ok(None)` if
            // the primary's version is too old to understand the replication query.
            reply.ok()?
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

        // Store the token. This may have to wait until ACL replication has delivered the policies
        // that the token refers to.
        loop {
            let current = CurrentContext::of(server);
            let step = match &answer {
                Some(answer) => rules::step(current.context(), answer),
                // An older version of Tribune is involved, so the token was read from the primary
                // without the replication protocol. Store it only once its policies and roles have
                // been replicated. Without one of its deny rules, the token could allow too much.
                None => rules::earlier_step(current.context(), legacy_token.as_ref()?),
            };
            match step {
                Lookup::Done => return Some(()),
                Lookup::Wait => sleep(REQUEST_POLL_INTERVAL).await,
                Lookup::AskAgain => continue 'ask_primary,
                Lookup::Store(command) => {
                    let is_stored = store(server, &primary, vec![command]).await.ok()?;
                    if is_stored {
                        return Some(());
                    }
                    // A concurrent write has changed the local data, so the primary's answer may be
                    // outdated.
                    continue 'ask_primary;
                }
            }
        }
    }
}
