//! Lists the rows in which this datacenter's copies differ from their sources, and settles those
//! differences as an operator decides.
//!
//! A *copy* is a set of rows that this datacenter replicates from another one, its *source*. A
//! `CopyScope` names such a set, for example the keys below a prefix. A *head* is what a datacenter
//! reports about its log: its position, and the writes that it has seen. A *conflict* is a row that
//! differs between a copy and its source.
//!
//! Keeping the copy's rows overwrites those of the source. So that is refused unless the heads show
//! that no newer write would be undone. An operator who names the rows overrides this check.

use std::collections::BTreeSet;
use std::fmt::Display;

use tokio::time::timeout;
use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_api::operator::copies::{Differences, Settlement, Side};
use tribune_base::task::join_all;
use tribune_cluster::{Cluster as _, ClusterError, Write, WriteNote};
use tribune_federation::settle::{self as rules, SettleError};
use tribune_federation::{CopyError, differences};
use tribune_state::acl::Denial;
use tribune_state::replication::{CopyDetail, CopyQuery, CopyScope, RowId, SourceHead};
use tribune_state::{Caller, Command, Outcome, Permissions, Refusal, Source};

use super::reconcile::{self, ATTEMPTS_MAX};
use super::{CallError, CurrentContext, follow, link, source_error, store, wait_briefly_while};
use crate::Server;

/// A set of replicated rows (`scope`) for which this datacenter has waited until it caught up with
/// the datacenter `source`. The other fields hold what other datacenters have reported about their
/// logs. Those reports show whether our versions of the rows can safely overwrite the ones in
/// `source`.
struct AwaitedScope {
    scope: CopyScope,
    source: String,
    source_head: SourceHead,
    /// The name of each datacenter other than this one and `source`, with its report of which
    /// writes it has seen. When an operator resolves conflicts by overwriting rows in `source` with
    /// ours, the reports show whether that would undo a newer write. The list is empty if the
    /// operator has named the rows one by one, which counts as consent to that risk.
    ///
    /// A failure to fetch the reports is stored rather than returned at once, because the reports
    /// may turn out not to be needed.
    peer_heads: Result<Vec<(String, SourceHead)>, SettleError>,
}

/// Lists the rows that differ between this datacenter and the datacenters that it replicates from.
/// Includes only the rows that `is_wanted` accepts.
pub(super) fn list(
    server: &Server,
    permissions: &Permissions,
    is_wanted: &dyn Fn(&RowId) -> bool,
) -> Differences {
    let datacenter = server.profile.datacenter.clone();
    Differences {
        datacenter,
        ..differences::list(&server.view(), permissions, is_wanted)
    }
}

/// Resolves the replication conflicts that `settlement` selects, and returns them. A conflict is a
/// row that differs between this datacenter and the *source*, from which it replicates the row.
/// `settlement.keep` says whose version wins.
///
/// If the source's version wins, it overwrites ours. If ours wins (`Side::Copy`), the steps are:
///
/// 1. Wait until replication has caught up with the source.
/// 2. Select the conflicts again, because some may have appeared or ended during the wait.
/// 3. Overwrite the selected rows in the source.
///
/// In both cases, the function then waits briefly for the conflicts to end.
pub(super) async fn settle(
    server: &Server,
    caller: &Caller,
    permissions: &Permissions,
    settlement: &Settlement,
) -> Result<Differences, CallError> {
    let (mut current, mut chosen) = choose_rows(server, permissions, settlement)?;
    let keeps_copy = settlement.keep == Side::Copy;
    if keeps_copy {
        let mut awaited = Vec::new();
        for (scope, stream) in current.view.copies().streams() {
            if !must_await(scope, &chosen) {
                continue;
            }
            let source = stream.settings.source.clone();
            let peer_heads = if skips_head_checks(settlement) {
                Ok(Vec::new())
            } else {
                heads_of_other_copies(server, scope, &source, caller).await
            };
            let source_head = await_changes(server, scope, &source).await?;
            awaited.push(AwaitedScope {
                scope: scope.clone(),
                source,
                source_head,
                peer_heads,
            });
        }

        // While we waited for replication to catch up, the set of rows that differ between the two
        // datacenters may have changed. So select the rows to overwrite again, from a new snapshot
        // of the state.
        (current, chosen) = choose_rows(server, permissions, settlement)?;
        chosen = check_keeping_copy(&current, settlement, chosen, awaited)?;
    } else {
        // The operator wants the `chosen` rows to match the datacenter that we replicate from, so
        // those that exist only here will be deleted. Refuse if that would delete an ACL policy or
        // role that a remaining token or role refers to.
        rules::check_users(current.context(), &chosen)?;
    }

    let settled = list(server, permissions, &|id| chosen.contains(id));
    for (scope, stream) in current.view.copies().streams() {
        let source = &stream.settings.source;
        if keeps_copy {
            let commands = rules::for_source(current.context(), scope, &chosen);
            overwrite_source(server, source, commands, caller).await?;
        }
        settle_here(server, scope, source, &chosen, settlement.keep).await?;
    }
    let has_open_conflict = || {
        chosen
            .iter()
            .any(|id| server.view().copies().conflict(id).is_some())
    };
    // The writes have succeeded, so it is no failure if this wait times out.
    wait_briefly_while(has_open_conflict).await;

    log_settled(&settled, settlement.keep, permissions);
    Ok(settled)
}

/// An operator wants to resolve the conflicts in `chosen` by overwriting another datacenter's rows
/// with ours. Returns true if replication of the rows in `scope` must catch up first, so that no
/// recent change is undone.
///
/// If `chosen` is empty, the result is true, because the conflicts that the operator means may
/// appear only once replication has caught up.
fn must_await(scope: &CopyScope, chosen: &BTreeSet<RowId>) -> bool {
    chosen.is_empty() || has_chosen_row(scope, chosen)
}

/// True if the operator's request lists the conflicting rows by name, instead of selecting all of
/// them. That counts as consent to overwrite those rows without checking whether a newer write
/// would be undone.
fn skips_head_checks(settlement: &Settlement) -> bool {
    !settlement.names.is_empty()
}

/// Checks that this datacenter's versions of the `chosen` rows may overwrite those in the
/// datacenter that it replicates them from.
///
/// `awaited` lists the sets of rows for which the caller has waited until replication caught up.
/// Only the chosen rows in those sets are returned. Other rows are left in conflict, because this
/// datacenter's versions of them may be outdated.
fn check_keeping_copy(
    current: &CurrentContext,
    settlement: &Settlement,
    chosen: BTreeSet<RowId>,
    awaited: Vec<AwaitedScope>,
) -> Result<BTreeSet<RowId>, CallError> {
    let scopes: Vec<_> = awaited.iter().map(|awaited| &awaited.scope).collect();
    let chosen = rows_in_scopes(chosen, &scopes);
    if !skips_head_checks(settlement) {
        for awaited_scope in awaited {
            check_heads(current, &chosen, awaited_scope)?;
        }
    }
    // The source must also get the ACL policies and roles to which the chosen rows refer, and its
    // configuration entries must stay valid.
    rules::check_links(current.context(), &chosen)?;
    rules::check_entries(current.context(), &chosen)?;
    Ok(chosen)
}

/// Fails if overwriting the `chosen` rows with this datacenter's versions might undo a newer write
/// in another datacenter. The check uses the reports in `awaited`, in which other datacenters say
/// which writes they have seen. It covers only the rows in `awaited.scope`.
fn check_heads(
    current: &CurrentContext,
    chosen: &BTreeSet<RowId>,
    awaited: AwaitedScope,
) -> Result<(), SettleError> {
    if !has_chosen_row(&awaited.scope, chosen) {
        return Ok(());
    }
    let rows = (&awaited.scope, chosen);
    rules::check_source(
        current.context(),
        rows,
        (&awaited.source, &awaited.source_head),
    )?;
    for (peer, head) in awaited.peer_heads? {
        rules::check_peer(current.context(), rows, (&peer, &head))?;
    }
    Ok(())
}

fn log_settled(settled: &Differences, keep: Side, permissions: &Permissions) {
    if settled.count > 0 {
        let rows = settled.count;
        let accessor = permissions.accessor();
        tracing::info!(
            rows,
            ?keep,
            accessor,
            "an operator has resolved the differences between replicated data and its source"
        );
    }
}

/// Finds the rows that differ between this datacenter and the one that it replicates from, and that
/// the operator's request `settlement` asks to make equal. Returns the snapshot of this server's
/// state that was searched, and the ids of the rows.
fn choose_rows(
    server: &Server,
    permissions: &Permissions,
    settlement: &Settlement,
) -> Result<(CurrentContext, BTreeSet<RowId>), SettleError> {
    let current = CurrentContext::of(server);
    let chosen = rules::choose(current.context(), permissions, settlement)?;
    Ok((current, chosen))
}

fn rows_in_scopes(mut rows: BTreeSet<RowId>, scopes: &[&CopyScope]) -> BTreeSet<RowId> {
    rows.retain(|id| scopes.iter().any(|scope| scope.has(id)));
    rows
}

fn has_chosen_row(scope: &CopyScope, chosen: &BTreeSet<RowId>) -> bool {
    chosen.iter().any(|id| scope.has(id))
}

impl From<SettleError> for CallError {
    fn from(error: SettleError) -> CallError {
        match error {
            SettleError::Denied(denial) => denial.into(),
            other => other.to_string().into(),
        }
    }
}

/// Waits until this datacenter has replicated all changes to the rows in `scope` from the
/// datacenter `source`. Returns the log position of `source`, and its report of which writes it has
/// seen.
///
/// The caller is about to overwrite rows in `source` with the local versions. Outdated versions
/// could undo a recent change there, such as the revocation of a token.
async fn await_changes(
    server: &Server,
    scope: &CopyScope,
    source: &str,
) -> Result<SourceHead, CallError> {
    // How far this datacenter has replicated the data in `scope`, as a position in the log of the
    // datacenter `source`.
    let cursor = || {
        server
            .view()
            .copies()
            .streams()
            .get(scope)
            .and_then(|stream| stream.cursor)
    };
    let query = CopyQuery {
        scope: scope.clone(),
        after: cursor(),
        detail: CopyDetail::Position,
    };
    let replication_token = CurrentContext::of(server).context().token();
    let wait_index = None;
    let answer = follow::changes(server, source, query, &replication_token, wait_index).await;
    let advice = match scope {
        CopyScope::Keys(_) => "",
        _ => ". If it is lost, `tribune operator promote -force` keeps this copy's rows",
    };
    let answer = answer
        .map_err(|error| outdated_copy(source, &format!("{}{advice}", source_error(error))))?;
    // There is no answer if the datacenter `source` runs an older version of Tribune, which cannot
    // report its changes. We then cannot tell whether we have replicated all of them, so fail
    // rather than risk overwriting one.
    let answer = answer.ok_or_else(|| outdated_copy(source, &CopyError::NoLineage))?;

    let wanted = answer.head.position;
    // Two log positions can be compared only within one epoch. Each election, restore or recovery
    // begins a new epoch.
    let has_arrived = || cursor().is_some_and(|at| at.epoch == wanted.epoch && at >= wanted);
    // Wait until replication reaches the log position that `source` has reported. Skip the wait if
    // `has_news` is false, which means that `source` has no changes that we lack.
    let has_caught_up = wait_briefly_while(|| answer.has_news && !has_arrived()).await;
    if has_caught_up {
        Ok(answer.head)
    } else {
        Err(outdated_copy(source, &"it is behind, see `tribune operator datacenters`").into())
    }
}

/// Builds the error for an operator who wants to resolve conflicts by overwriting rows in the
/// datacenter `source` with ours (`-keep=copy`), while ours may lack recent changes from `source`.
fn outdated_copy(source: &str, reason: &dyn Display) -> String {
    format!(
        "this copy may lack changes of {source}, which -keep=copy would undo: {reason}. Nothing \
         was changed"
    )
}

/// Asks every known datacenter, except this one and `source`, for its log position and for which
/// writes to the rows in `scope` it has seen. Leaves out a datacenter that has ACLs disabled, or
/// whose version is too old for the query.
async fn heads_of_other_copies(
    server: &Server,
    scope: &CopyScope,
    source: &str,
    caller: &Caller,
) -> Result<Vec<(String, SourceHead)>, SettleError> {
    let mut names = reconcile::known_datacenters(server);
    names.remove(source);
    let ask = |name: String| async move {
        let query = CopyQuery {
            scope: scope.clone(),
            after: None,
            detail: CopyDetail::Position,
        };
        let wait_index = None;
        let request = follow::changes(server, &name, query, caller, wait_index);
        let Ok(answer) = timeout(DIAL_LONGEST, request).await else {
            return Err(SettleError::Unchecked(name));
        };
        match answer {
            Ok(Some(changes)) => Ok(Some((name, changes.head))),
            // The datacenter is too old for the query, or has ACLs disabled.
            Ok(None) | Err(ClusterError::Denied(Denial::Disabled)) => Ok(None),
            Err(ClusterError::Denied(denial)) => Err(SettleError::Token(name, denial)),
            Err(_) => Err(SettleError::Unchecked(name)),
        }
    };
    let answers = join_all(names.into_iter().map(ask)).await;
    // Leave out the datacenters that are too old for the query or have ACLs disabled, which gave
    // `Ok(None)`. Fail if any other datacenter gave an error.
    answers.into_iter().filter_map(Result::transpose).collect()
}

/// Overwrites rows in the datacenter `source` with this datacenter's versions of them, by sending
/// it `commands` with the operator's token.
async fn overwrite_source(
    server: &Server,
    source: &str,
    commands: Vec<Command>,
    caller: &Caller,
) -> Result<(), CallError> {
    let reason = format!(
        "taken from the copy in datacenter {}",
        server.profile.datacenter
    );
    let note = Some(Box::new(WriteNote {
        address: None,
        reason,
    }));
    let write = Write {
        caller: caller.clone(),
        note,
        ..Source::Http.into()
    };
    for command in commands {
        let send = async {
            link(server, source)
                .await?
                .propose(command, write.clone())
                .await
        };
        let failure = match send.await {
            Ok(Outcome::Refused(Refusal::NotOwner(owner))) => format!("its primary is {owner}"),
            Ok(Outcome::Refused(refusal)) => refusal.to_string(),
            Ok(_) => continue,
            Err(ClusterError::Denied(denial)) => {
                format!("{denial}. Use a token that works in {source}")
            }
            Err(error) => error.to_string(),
        };
        return Err(format!("{source} has not taken all rows: {failure}").into());
    }
    Ok(())
}

/// Applies an operator's decision about the conflicting rows in `chosen` to this datacenter, and
/// retries if a concurrent write changes them. `keep` says whether our version or that of the
/// datacenter `source` wins.
///
/// This function does not write to `source`. So if our version wins, the caller must first send it
/// there with `overwrite_source`.
async fn settle_here(
    server: &Server,
    scope: &CopyScope,
    source: &str,
    chosen: &BTreeSet<RowId>,
    keep: Side,
) -> Result<(), CallError> {
    for _ in 0..ATTEMPTS_MAX {
        let commands = rules::for_copy(CurrentContext::of(server).context(), scope, chosen, keep);
        let is_stored = store(server, source, commands)
            .await
            .map_err(|error| error.to_string())?;
        if is_stored {
            return Ok(());
        }
    }
    Err("the copies were changed at the same time: try again".into())
}

#[cfg(test)]
mod tests {
    use tribune_state::acl::AclKind;
    use tribune_state::config_entry::EntryKey;

    use super::*;

    #[test]
    fn a_conflict_in_a_scope_that_was_not_awaited_stays_open() {
        let entry = RowId::Entry(EntryKey::new("service-defaults", "web"));
        let policy = RowId::acl(AclKind::Policy, "a");
        let chosen = BTreeSet::from([entry.clone(), policy]);

        let kept = rows_in_scopes(chosen, &[&CopyScope::Entries]);
        assert_eq!(kept, BTreeSet::from([entry]));
    }
}
