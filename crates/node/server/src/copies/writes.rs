//! Takes a write to the datacenter that owns its rows.
//!
//! Invariant: only the server that a client has asked passes a write on. Another datacenter applies
//! it or names the owner, so no write goes round in a circle.

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tribune_cluster::{ClusterError, Write};
use tribune_federation::logins::{RemainingTokens, remaining_tokens};
use tribune_federation::route::{Route, earlier_outcome, may_send_on, route};
use tribune_replica::requests::check_datacenter;
use tribune_state::acl::{AclCommand, AclKind, AclTables};
use tribune_state::{Caller, Command, Origin, Outcome, Refusal};

use super::{
    COPY_WAIT_MAX, MOVE_WAIT_MAX, POLL_INTERVAL, SiteNow, await_end_of, await_owner, link, state,
    token_lookup,
};
use crate::Server;

/// Who has sent a write to this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteSender {
    Client,
    /// A server of another datacenter, which takes this one for the primary.
    Secondary,
    /// The same of a version that cannot read [`Refusal::NotOwner`].
    EarlierSecondary,
}

/// False if a write is for this datacenter, and can be queued at once.
pub fn needs_route(server: &Server, command: &Command, caller: &Caller) -> bool {
    let has_keys = !matches!(command, Command::Session(_) | Command::Catalog(_));
    matches!(command, Command::Acl(_))
        || has_keys && !state(server).settings.load().key_sources.is_empty()
        || token_lookup::is_needed(server, caller)
}

pub async fn write(
    server: &Server,
    mut command: Command,
    write: Write,
    origin: Option<Origin>,
    sender: WriteSender,
) -> Result<Outcome, ClusterError> {
    check_datacenter(write.datacenter.as_deref(), &server.profile.datacenter)?;
    let until = Instant::now() + MOVE_WAIT_MAX;
    loop {
        if matches!(&command, Command::Acl(change) if change.is_global(server.view().acl())) {
            await_owner(server, until).await;
        }
        let outcome = attempt(server, &mut command, &write, origin, sender).await?;
        if let Command::Acl(AclCommand::Delete(AclKind::Method, method)) = &command
            && outcome == Outcome::Flag(true)
            && let Some(remaining) = await_end_of_tokens(server, method, until).await
        {
            // The method is gone. The refusal only tells the caller that some tokens still work.
            return Ok(refused(remaining.to_string()));
        }
        let Outcome::Refused(Refusal::NotOwner(primary)) = &outcome else {
            return Ok(outcome);
        };
        match sender {
            WriteSender::Secondary => return Ok(outcome),
            // It was planned for this datacenter's entries, so its author must plan again.
            _ if matches!(command, Command::Entries(_)) => return Ok(outcome),
            WriteSender::Client if Instant::now() < until => sleep(POLL_INTERVAL).await,
            _ => {
                return Ok(refused(format!(
                    "the datacenters disagree about which is the primary, and {primary:?} was \
                     named last: see `tribune operator datacenters`"
                )));
            }
        }
    }
}

async fn attempt(
    server: &Server,
    command: &mut Command,
    write: &Write,
    origin: Option<Origin>,
    sender: WriteSender,
) -> Result<Outcome, ClusterError> {
    let (route, primary) = {
        let now = SiteNow::of(server);
        let is_own = |id: &_| state(server).is_own(&now.view, id);
        (
            route(now.site(), command, &write.caller, &is_own),
            now.site().primary().to_owned(),
        )
    };
    let here = async || {
        token_lookup::look_up(server, &write.caller).await;
        server
            .write_here(command.clone(), write.clone(), origin)
            .await
    };
    let origin_of_moved = origin.filter(|_| route == Route::Primary);
    if let Some(outcome) = origin_of_moved.and_then(|it| earlier_outcome(&server.view(), &it)) {
        return Ok(outcome);
    }
    match route {
        Route::Refuse(outcome) => Ok(outcome),
        Route::Here => here().await,
        _ if sender != WriteSender::Client => Ok(Outcome::Refused(Refusal::NotOwner(primary))),
        Route::Primary => pass_on(server, primary, command, write, origin).await,
        Route::PrimaryAndHere => {
            let outcome = here().await?;
            let _ = timeout(
                COPY_WAIT_MAX,
                pass_on(server, primary, command, write, origin),
            )
            .await;
            Ok(outcome)
        }
    }
}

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
                why @ (ClusterError::NoLeader
                | ClusterError::LeadershipLost
                | ClusterError::NoPathToDatacenter),
            ) => {
                return Ok(refused(format!(
                    "the primary datacenter {primary:?} must make this change, and has not \
                     answered: {why}"
                )));
            }
            Ok(Outcome::Refused(Refusal::NotOwner(next))) => {
                if !may_send_on(&server.profile.datacenter, hops, &next) {
                    return Ok(Outcome::Refused(Refusal::NotOwner(next)));
                }
                primary = next;
            }
            Ok(outcome) => {
                await_copy(server, command, &outcome).await;
                return Ok(outcome);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Waits for the copy of a write, so that the caller's next request finds it.
async fn await_copy(server: &Server, command: &Command, outcome: &Outcome) {
    let Command::Acl(change) = command else {
        return;
    };
    let lacks_tokens = SiteNow::of(server).site().lacks_tokens();
    let is_copied = |held: &AclTables| match (change, outcome) {
        (AclCommand::Delete(kind, id), Outcome::Flag(true)) => held.get(*kind, id).is_none(),
        (_, Outcome::Acl(row)) => match held.get(row.kind(), &row.id) {
            Some(copy) => copy.has_content_of(row),
            None => lacks_tokens && row.token().is_some(),
        },
        _ => true,
    };
    await_end_of(|| !is_copied(server.view().acl())).await;
}

/// Waits until the primary has deleted the tokens of an auth method that was deleted here. If some
/// still work at the deadline, returns how many and why.
async fn await_end_of_tokens(
    server: &Server,
    method: &str,
    until: Instant,
) -> Option<RemainingTokens> {
    let remaining = || remaining_tokens(SiteNow::of(server).site(), method);
    let waiting = async {
        while matches!(remaining(), Some(RemainingTokens::AwaitingPrimary { .. })) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout_at(until, waiting).await;
    remaining()
}

fn refused(why: String) -> Outcome {
    Outcome::Refused(Refusal::Invalid(why))
}
