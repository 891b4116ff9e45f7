//! Routes a write to the datacenter that owns its rows: this one, or the primary.
//!
//! `attempt` chooses where a write goes, and answers `Refusal::NotOwner` with the primary's name if
//! another datacenter has sent it here by mistake. `pass_on` forwards a write, and follows such
//! names for a few hops. If `NotOwner` remains, `write` pauses and starts again. An `Origin`
//! identifies a write, so that a retry is applied only once. A failure that needs its own message
//! is an `Ok` with a refusal, whereas an `Err` passes on a `ClusterError`.
//!
//! Invariant: only the server that received a write from a client forwards it. Any other datacenter
//! applies the write or names the primary, so no write can travel in a loop.

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tribune_cluster::{ClusterError, Write};
use tribune_federation::logins::{RemainingTokens, remaining_tokens};
use tribune_federation::route::{Route, earlier_outcome, may_send_on, route};
use tribune_replica::blocking_reads::check_datacenter;
use tribune_state::acl::{AclCommand, AclKind, AclTables};
use tribune_state::{Caller, Command, Origin, Outcome, Refusal};

use super::{
    COPY_WAIT_MAX, CurrentContext, MOVE_WAIT_MAX, POLL_INTERVAL, await_owner, link, state,
    token_lookup, wait_briefly_while,
};
use crate::Server;

/// Who has sent a write to this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteSender {
    Client,
    /// A server of another datacenter that believes this datacenter to be the primary.
    Secondary,
    /// Like `Secondary`, but the sender runs an older version of Tribune that cannot decode
    /// [`Refusal::NotOwner`].
    EarlierSecondary,
}

/// Returns false if a write can go straight to this datacenter's Raft log.
///
/// Returns true if the write needs more work first. It may change data that is replicated from
/// another datacenter, in which case it must be forwarded there or refused. Or the caller's token
/// may have to be fetched from the primary datacenter.
pub fn needs_route(server: &Server, command: &Command, caller: &Caller) -> bool {
    if matches!(command, Command::Acl(_)) {
        return true;
    }
    // KV keys that are replicated from another datacenter are read-only here, so a command must be
    // checked against them. The check does not restrict commands about sessions or the catalog.
    let needs_key_check = !matches!(command, Command::Session(_) | Command::Catalog(_));
    let has_replicated_keys = || !state(server).settings.load().key_sources.is_empty();
    if needs_key_check && has_replicated_keys() {
        return true;
    }
    token_lookup::is_needed(server, caller)
}

/// Applies a write in this datacenter, or forwards it to the primary datacenter if it changes rows
/// that are replicated from there. While the role of primary passes to another datacenter, a
/// client's write is retried for up to `MOVE_WAIT_MAX`.
pub async fn write(
    server: &Server,
    mut command: Command,
    options: Write,
    origin: Option<Origin>,
    sender: WriteSender,
) -> Result<Outcome, ClusterError> {
    check_datacenter(options.datacenter.as_deref(), &server.profile.datacenter)?;
    let until = Instant::now() + MOVE_WAIT_MAX;
    loop {
        let is_global_acl_change =
            matches!(&command, Command::Acl(change) if change.is_global(server.view().acl()));
        if is_global_acl_change {
            await_owner(server, until).await;
        }
        let outcome = attempt(server, &mut command, &options, origin, sender).await?;
        if let Some(method) = deleted_auth_method(&command, &outcome)
            && let Some(remaining) = await_token_deletion(server, method, until).await
        {
            // The deleted auth method's global tokens still work, because the primary has not
            // deleted them in time. Fail, so that the caller does not assume they are revoked.
            return Ok(refused(remaining.to_string()));
        }
        let Outcome::Refused(Refusal::NotOwner(primary)) = &outcome else {
            return Ok(outcome);
        };
        if sender_handles_not_owner(sender, &command) {
            return Ok(outcome);
        }
        let may_retry = sender == WriteSender::Client && Instant::now() < until;
        if !may_retry {
            return Ok(refused(format!(
                "the datacenters disagree about which is the primary, and {primary:?} was \
                 named last: see `tribune operator datacenters`"
            )));
        }
        // The role of primary is probably just moving, so route the write again after a pause.
        sleep(POLL_INTERVAL).await;
    }
}

/// A write is refused with `Refusal::NotOwner` if it reaches a datacenter that is not the primary.
/// Returns true if the sender of `command` handles that refusal itself, so that this server should
/// pass it back instead of retrying or failing the write.
///
/// A secondary datacenter sends the write to the primary that the refusal names. A change of
/// configuration entries comes from a server's mesh code, which must compute it again, because the
/// entries on which it was based may have changed.
fn sender_handles_not_owner(sender: WriteSender, command: &Command) -> bool {
    sender == WriteSender::Secondary || matches!(command, Command::Entries(_))
}

/// Returns the name of the auth method that `command` has deleted, if it has deleted one.
fn deleted_auth_method<'a>(command: &'a Command, outcome: &Outcome) -> Option<&'a str> {
    let Command::Acl(AclCommand::Delete(AclKind::Method, method)) = command else {
        return None;
    };
    let name: &str = method;
    let is_deleted = *outcome == Outcome::Flag(true);
    is_deleted.then_some(name)
}

/// Decides whether a write must be applied in this datacenter, in the primary or in both, and makes
/// one attempt to apply it.
///
/// `command` is mutable because this function may mark a new ACL token in it as local. That happens
/// when a server of a secondary datacenter creates a token itself, as for a login, since such a
/// token is stored only in this datacenter.
async fn attempt(
    server: &Server,
    command: &mut Command,
    write: &Write,
    origin: Option<Origin>,
    sender: WriteSender,
) -> Result<Outcome, ClusterError> {
    let (route, primary) = {
        let current = CurrentContext::of(server);
        // Replication does not delete a row that the source datacenter never had. So `route` must
        // recognise such rows, to have their deletion applied here.
        let exists_only_here = |id: &_| state(server).is_own(&current.view, id);
        (
            route(current.context(), command, &write.caller, &exists_only_here),
            current.context().primary().to_owned(),
        )
    };
    let write_here = async || {
        token_lookup::look_up(server, &write.caller).await;
        server
            .write_here(command.clone(), write.clone(), origin)
            .await
    };

    // This may be a retry of a write that was applied here while this datacenter was still the
    // primary. Return its stored outcome, so that the new primary does not apply it a second time.
    if route == Route::Primary
        && let Some(origin) = &origin
        && let Some(outcome) = earlier_outcome(&server.view(), origin)
    {
        return Ok(outcome);
    }
    match route {
        Route::Refuse(outcome) => Ok(outcome),
        Route::Here => write_here().await,
        // Another datacenter has already forwarded this write, and forwarding it again could send
        // it in a loop. Apply nothing, and name the datacenter that we consider the primary.
        Route::Primary | Route::PrimaryAndHere if sender != WriteSender::Client => {
            Ok(Outcome::Refused(Refusal::NotOwner(primary)))
        }
        Route::Primary => pass_on(server, primary, command, write, origin).await,
        // The write deletes a row that exists here, but that the primary datacenter never had.
        Route::PrimaryAndHere => {
            let outcome = write_here().await?;
            // We have just deleted a row that the primary never had. Other secondaries may have
            // that row too, so send the deletion to the primary, which replicates it to them.
            // Ignore a failure, because the response to the client says only whether the deletion
            // here has worked.
            let _ = timeout(
                COPY_WAIT_MAX,
                pass_on(server, primary, command, write, origin),
            )
            .await;
            Ok(outcome)
        }
    }
}

/// Sends a write to the datacenter `primary`. If the role of primary has moved, that datacenter
/// refuses the write and names its successor. The write is then sent there, up to a limited number
/// of times.
async fn pass_on(
    server: &Server,
    mut primary: String,
    command: &Command,
    write: &Write,
    origin: Option<Origin>,
) -> Result<Outcome, ClusterError> {
    let write = Write {
        datacenter: None,
        ..write.clone()
    };
    let mut hops = 0;
    loop {
        hops += 1;
        let send = async {
            link(server, &primary)
                .await?
                .pass_on(command.clone(), write.clone(), origin)
                .await
        };
        match send.await {
            Err(
                reason @ (ClusterError::NoLeader
                | ClusterError::LeadershipLost
                | ClusterError::NoPathToDatacenter),
            ) => {
                return Ok(refused(format!(
                    "the primary datacenter {primary:?} must make this change, and has not \
                     answered: {reason}"
                )));
            }
            Ok(Outcome::Refused(Refusal::NotOwner(next_primary))) => {
                if !may_send_on(&server.profile.datacenter, hops, &next_primary) {
                    return Ok(Outcome::Refused(Refusal::NotOwner(next_primary)));
                }
                primary = next_primary;
            }
            Ok(outcome) => {
                await_copy(server, command, &outcome).await;
                return Ok(outcome);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Waits until an ACL write that the primary has applied is copied back to this datacenter, so that
/// the caller's next request sees it.
async fn await_copy(server: &Server, command: &Command, outcome: &Outcome) {
    let Command::Acl(change) = command else {
        return;
    };
    let lacks_tokens = CurrentContext::of(server).context().lacks_tokens();
    wait_briefly_while(|| !is_copied(server.view().acl(), change, outcome, lacks_tokens)).await;
}

/// True if the local `tables` already reflect `change`, which the primary datacenter has applied
/// with `outcome`.
///
/// `lacks_tokens` means that token replication is off. A missing token then counts as copied,
/// because it is fetched only when a client uses it here, so waiting would be pointless.
fn is_copied(
    tables: &AclTables,
    change: &AclCommand,
    outcome: &Outcome,
    lacks_tokens: bool,
) -> bool {
    match (change, outcome) {
        (AclCommand::Delete(kind, id), Outcome::Flag(true)) => tables.get(*kind, id).is_none(),
        (_, Outcome::Acl(row)) => match tables.get(row.kind(), &row.id) {
            Some(copy) => copy.has_content_of(row),
            None => lacks_tokens && row.token().is_some(),
        },
        _ => true,
    }
}

/// After an auth method was deleted in this datacenter, waits until the primary datacenter has
/// deleted the tokens that the method issued. If some tokens still work when the wait ends, returns
/// their number and the reason.
async fn await_token_deletion(
    server: &Server,
    method: &str,
    until: Instant,
) -> Option<RemainingTokens> {
    let remaining = || remaining_tokens(CurrentContext::of(server).context(), method);
    let waiting = async {
        while matches!(remaining(), Some(RemainingTokens::AwaitingPrimary { .. })) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout_at(until, waiting).await;
    remaining()
}

fn refused(reason: String) -> Outcome {
    Outcome::Refused(Refusal::Invalid(reason))
}
