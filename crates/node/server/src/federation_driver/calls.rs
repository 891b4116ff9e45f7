//! Handles the calls about replication between datacenters, which operators and other datacenters
//! make, and carries out the steps of a promotion.
//!
//! A *copy* is the rows that one datacenter replicates from another. A *promotion* makes this
//! datacenter the primary, and a *claim* is the record that says so. A promotion is *planned* if
//! the old primary is reachable and can hand over its role without losing a write. A *forced*
//! promotion goes ahead despite obstacles.
//!
//! `promotion` is the module that takes the decisions, and `mesh::promotion` adds the CA's
//! obstacles. Each step decides on a new snapshot of this server's state, a `CurrentContext`.

use std::sync::Arc;

use tokio::time::timeout;
use tribune_api::operator::copies::Promotion;
use tribune_base::task::join_all;
use tribune_client_agent::federation::ALL_WAIT_MAX;
use tribune_cluster::server_call::{
    CallOutcome, CopyCall, CopyOutcome, PromoteOptions, ServerCall,
};
use tribune_cluster::{Cluster, ClusterError, Consistency, PendingResult, Read};
use tribune_federation::{FederationStatus, Peer, differences, promotion};
use tribune_state::acl::{Denial, Resource};
use tribune_state::backup::tokens::fingerprint;
use tribune_state::replication::{Claim, RowId};
use tribune_state::{Caller, Command, Permissions, Query, Source};

use super::reconcile::{self, ATTEMPTS_MAX};
use super::settlement::{list, settle};
use super::{
    CallError, CurrentContext, follow, link, purge_progress, state, store, wait_briefly_while,
};
use crate::{Server, mesh};

const PRIMARY_CHANGED: &str = "the primary was changed at the same time: try again";

pub fn call(server: &Server, call: CopyCall, caller: Caller) -> PendingResult<'_, CallOutcome> {
    Box::pin(async move {
        match carry_out(server, call, caller).await {
            Ok(outcome) => Ok(CallOutcome::Copies(outcome)),
            Err(CallError::Failed(reason)) => Ok(CallOutcome::Failed(reason)),
            Err(CallError::Cluster(error)) => Err(error),
        }
    })
}

async fn carry_out(
    server: &Server,
    call: CopyCall,
    caller: Caller,
) -> Result<CopyOutcome, CallError> {
    // Make a consistent read first, so that this server's state includes every acknowledged write.
    let read = Read {
        source: Source::Agent,
        ..Read::of(&Caller::Server)
    };
    server.ask(Query::System, read).await?;

    let permissions = || server.permissions(caller.clone(), Consistency::Default);
    Ok(match call {
        CopyCall::FederationStatus => CopyOutcome::FederationStatus(
            FederationStatus::of(CurrentContext::of(server).context()).map(Box::new),
        ),
        CopyCall::AwaitWrite {
            source,
            keys,
            write,
        } => {
            // Another datacenter asks us to wait until we have replicated one of its writes. It
            // sends no token, and none is needed, because the reply contains no stored data.
            purge_progress::await_write(server, &source, &keys, write).await?;
            CopyOutcome::Done
        }
        // An operator can erase old values from the history of `keys`. This call lists the
        // datacenters that replicate those keys and may still hold the erased values.
        CopyCall::Unreached(keys) => {
            permissions().await?.require(Resource::Key.read(&keys))?;
            CopyOutcome::Unreached(purge_progress::unreached(server, &keys, &caller).await)
        }
        CopyCall::CountConflicts { source } => {
            CopyOutcome::ConflictCounts(differences::counts(&server.view(), &source))
        }
        CopyCall::Differences => {
            let permissions = permissions().await?;
            permissions.require(Resource::Operator.read(""))?;
            let every_row = |_: &RowId| true;
            CopyOutcome::Differences(list(server, &permissions, &every_row))
        }
        CopyCall::Settle(settlement) => CopyOutcome::Differences(
            settle(server, &caller, &permissions().await?, &settlement).await?,
        ),
        CopyCall::Promote(options) => {
            let permissions = permissions().await?;
            check_may_promote(&permissions)?;
            CopyOutcome::Promotion(
                promote(server, &caller, &permissions, options)
                    .await?
                    .into(),
            )
        }
        CopyCall::HandOver(claim) => {
            check_may_promote(&permissions().await?)?;
            record_claim(server, &claim).await?;
            CopyOutcome::Done
        }
        CopyCall::TokenFingerprint => {
            permissions().await?.require(Resource::Acl.write(""))?;
            CopyOutcome::Fingerprint(fingerprint(
                CurrentContext::of(server).context().token().expose(),
            ))
        }
    })
}

fn check_may_promote(permissions: &Permissions) -> Result<(), Denial> {
    permissions.require(Resource::Operator.write(""))?;
    permissions.require(Resource::Acl.write(""))
}

/// Asks each other datacenter for a hash of the ACL token with which it replicates from this one.
/// Restoring a backup replaces the ACL tokens, and would break replication if the backup lacked
/// those tokens. The hashes tell the restore which tokens to keep.
pub async fn replication_tokens(server: &Server, caller: &Caller) -> Vec<u64> {
    let ask = |name: String| async move {
        let call = ServerCall::Copies(Box::new(CopyCall::TokenFingerprint));
        let request = async { link(server, &name).await?.call(call, caller.clone()).await };
        match timeout(ALL_WAIT_MAX, request).await {
            Ok(Ok(CallOutcome::Copies(CopyOutcome::Fingerprint(found)))) => Some(found),
            _ => None,
        }
    };
    let fingerprints = join_all(reconcile::other_datacenters(server).into_iter().map(ask)).await;
    fingerprints.into_iter().flatten().collect()
}

/// Checks whether this datacenter can become the primary, and starts the promotion. Returns the
/// report of the checks, also after a dry run or if obstacles block the promotion.
///
/// If the old primary is reachable and still acts as the primary, and the operator does not force
/// the promotion, this function only records the promotion in both datacenters. The task in
/// `reconcile` then fetches the old primary's last changes and completes it. Otherwise the
/// promotion takes effect before this function returns.
async fn promote(
    server: &Server,
    caller: &Caller,
    permissions: &Permissions,
    options: PromoteOptions,
) -> Result<Promotion, CallError> {
    // To tell whether it has missed writes of other datacenters, this datacenter needs a record of
    // the writes that it has seen. That record begins once all of its servers are upgraded.
    let are_all_upgraded = server.view().copies().has_begun();
    if !are_all_upgraded {
        let name = &server.profile.datacenter;
        return Err(format!("{name} has servers before version 0.5: see `tribune members`").into());
    }

    // After replication starts, a promotion is blocked until all rows have been compared with the
    // primary's. If the primary is reachable, give that comparison a moment to finish.
    let peers = reconcile::survey(server).await;
    wait_briefly_while(|| {
        let current = CurrentContext::of(server);
        let context = current.context();
        promotion::is_planned(context, &peers) && promotion::is_comparing(context)
    })
    .await;
    let report = check_promotion(server, caller, permissions, &peers).await;
    let is_blocked = !report.obstacles.is_empty() && !options.is_forced;
    if options.is_dry_run || is_blocked {
        return Ok(report);
    }

    // The checks took time, so another datacenter may have become the primary since the report.
    let after_checks = CurrentContext::of(server);
    if promotion::is_outdated(after_checks.context(), &report) {
        return Err(PRIMARY_CHANGED.into());
    }
    // `claim` is the announcement to the other datacenters that this one is the new primary. There
    // is nothing to announce if this datacenter is already the primary, and all reachable
    // datacenters know that.
    let Some(claim) = promotion::claim(after_checks.context(), &peers) else {
        return Ok(report);
    };
    let old_primary = &report.previous;
    let can_hand_over = promotion::is_planned(after_checks.context(), &peers);

    if can_hand_over && !options.is_forced {
        hand_over(server, old_primary, &claim, caller)
            .await
            .map_err(|error| error.to_string())?;
        record_claim(server, &claim).await?;
        return Ok(report);
    }

    // We get here if the old primary cannot hand over its role, as when it is unreachable, or if
    // the operator has forced the promotion. In the second case the old primary may still be
    // running. If so, try to fetch its last changes before taking over, so that they are not lost.
    if can_hand_over {
        match hand_over(server, old_primary, &claim, caller).await {
            Ok(()) => {
                // Fetch the old primary's last changes with the replication token. That token may
                // be broken, which could be why the operator has forced this datacenter to take
                // over. So fall back on the operator's token. If that fails too, `catch_up` logs
                // the error, and we go on.
                let replication_token = after_checks.context().token();
                let has_caught_up =
                    reconcile::catch_up(server, old_primary, &replication_token).await;
                if !has_caught_up {
                    reconcile::catch_up(server, old_primary, caller).await;
                }
            }
            Err(error) => {
                tracing::warn!(
                    why = %error,
                    "continuing the promotion despite an error, because it is forced"
                )
            }
        }
    }

    // Take the role of primary at once.
    retry_until_stored(|| {
        let command =
            promotion::take_over(CurrentContext::of(server).context(), Some(claim.clone()));
        store_ownership(server, command)
    })
    .await?;
    state(server).changed.notify_one();
    Ok(report)
}

/// Reports which data would be lost if this datacenter became the primary, and what prevents it
/// from becoming the primary.
async fn check_promotion(
    server: &Server,
    caller: &Caller,
    permissions: &Permissions,
    peers: &[Peer],
) -> Promotion {
    let current = CurrentContext::of(server);
    let mut statuses = current
        .context()
        .owned_scopes()
        .filter_map(|scope| state(server).status(&scope));
    let replication_error = statuses.find_map(|status| status.error);
    let mut report = promotion::check(current.context(), peers, replication_error.as_ref());
    let is_planned = promotion::is_planned(current.context(), peers);
    report
        .obstacles
        .extend(mesh::promotion::obstacles(server, caller, is_planned).await);

    // If the old primary is unreachable, other datacenters may have replicated changes from it that
    // this datacenter has missed. Fetch those changes, so that the operator learns about them
    // before making this datacenter the primary.
    let peers_to_compare = promotion::peers_with_newer_rows(current.context(), peers);
    let mut fetches = Vec::new();
    for name in &peers_to_compare {
        for scope in current.context().owned_scopes() {
            let query = promotion::query(current.context(), &scope, name);
            let name = name.clone();
            fetches.push(async move {
                let wait_index = None;
                let answer = follow::changes(server, &name, query, caller, wait_index).await;
                (answer, name, scope)
            });
        }
    }
    for (answer, name, scope) in join_all(fetches).await {
        let compared = match answer {
            Ok(Some(answer)) => promotion::compare(
                current.context(),
                permissions,
                &mut report,
                (&name, &scope),
                &answer,
            )
            .map_err(|error| error.to_string()),
            Ok(None) => Err("it runs an earlier version".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        // If our rows could not be compared with those of the datacenter `name`, it may have
        // changes that we have missed. Report that as an obstacle to the promotion.
        let Err(failure) = compared else {
            continue;
        };
        let obstacle = format!("cannot compare with {name}: {failure}");
        if !report.obstacles.contains(&obstacle) {
            report.obstacles.push(obstacle);
        }
    }
    report
}

#[derive(Debug, thiserror::Error)]
#[error("{primary} has not handed over: {reason}")]
struct HandOverError {
    primary: String,
    reason: String,
}

/// Asks the current primary datacenter to step down, and to accept the datacenter named in `claim`
/// as the new primary.
async fn hand_over(
    server: &Server,
    primary: &str,
    claim: &Claim,
    caller: &Caller,
) -> Result<(), HandOverError> {
    let call = ServerCall::Copies(Box::new(CopyCall::HandOver(claim.clone())));
    let ask = async {
        let remote: Arc<dyn Cluster> = link(server, primary).await?;
        remote.call(call, caller.clone()).await
    };
    let reason = match ask.await {
        Ok(CallOutcome::Copies(CopyOutcome::Done)) => return Ok(()),
        Ok(CallOutcome::Failed(reason)) => reason,
        Ok(_) => ClusterError::UnknownRequest.to_string(),
        Err(error @ ClusterError::Denied(_)) => error.to_string(),
        // The primary may have stepped down although its answer was lost. In that case, this
        // datacenter later learns from the primary's status that it is the successor, and completes
        // the promotion.
        Err(error) => format!("{error}. If it has done so after all, the promotion ends by itself"),
    };
    Err(HandOverError {
        primary: primary.to_owned(),
        reason,
    })
}

/// Records in this datacenter's state that `claim.primary` is the new primary datacenter.
async fn record_claim(server: &Server, claim: &Claim) -> Result<(), CallError> {
    retry_until_stored(|| try_record_claim(server, claim)).await?;
    state(server).changed.notify_one();
    Ok(())
}

/// Makes one attempt to store `claim`, the record that names a new primary, in this datacenter.
/// Returns true if the record is stored, even by a concurrent call, and false if the attempt must
/// be repeated.
async fn try_record_claim(server: &Server, claim: &Claim) -> Result<bool, CallError> {
    let current = CurrentContext::of(server);
    if current.context().claim() == Some(claim) {
        return Ok(true);
    }
    let command =
        promotion::follow(current.context(), claim).ok_or("another promotion came first")?;
    store_ownership(server, command).await
}

/// Proposes a command that records which datacenter is the primary. Returns false if the state
/// machine ignored it, because the replication setup has changed since the command was built.
async fn store_ownership(server: &Server, command: Command) -> Result<bool, CallError> {
    // This write is not replicated from another datacenter, so it has no source to record.
    let no_source = "";
    store(server, no_source, vec![command])
        .await
        .map_err(|error| error.to_string().into())
}

/// Calls `attempt` until it returns true, at most `ATTEMPTS_MAX` times.
///
/// `attempt` should propose a command, and return whether the state machine has applied it. The
/// state machine ignores a command that is based on outdated state, so `attempt` must build a new
/// one each time.
async fn retry_until_stored<F>(mut attempt: impl FnMut() -> F) -> Result<(), CallError>
where
    F: Future<Output = Result<bool, CallError>>,
{
    for _ in 0..ATTEMPTS_MAX {
        let is_stored = attempt().await?;
        if is_stored {
            return Ok(());
        }
    }
    Err(PRIMARY_CHANGED.into())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    async fn is_stored_after(conflicts: usize) -> bool {
        let mut attempts = 0;
        let attempt = || {
            attempts += 1;
            ready(Ok(attempts > conflicts))
        };
        retry_until_stored(attempt).await.is_ok()
    }

    #[tokio::test]
    async fn a_write_that_succeeds_in_the_last_attempt_counts_as_stored() {
        assert!(is_stored_after(0).await);
        assert!(is_stored_after(ATTEMPTS_MAX - 1).await);
        assert!(!is_stored_after(ATTEMPTS_MAX).await);
    }
}
