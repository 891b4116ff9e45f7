//! Replicates one set of rows (a scope, such as the ACLs or a key prefix) from another datacenter,
//! the source, to this one.
//!
//! `Follower` is a state machine that makes the decisions. It is not a Raft follower. Each call to
//! its `step` returns an action, which this file carries out, and whose result is the input of the
//! next call. A wait is cut short if the local state changes, because the action is then outdated.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tribune_base::task::{join_all, spawn_blocking};
use tribune_cluster::{Cluster, ClusterError, PendingResult, Read, Wait, Write};
use tribune_federation::logins::REVOCATION_WAIT_MAX;
use tribune_federation::{CopyError, FollowInput, FollowStep, Follower, differences};
use tribune_replica::blocking_reads::ServerAccess as _;
use tribune_state::replication::{CopyQuery, CopyScope, SourceChanges};
use tribune_state::{Caller, Command, Index, query};

use super::{
    CurrentContext, POLL_INTERVAL, link, lock, reconcile, rolling_upgrade, source_error, state,
    status,
};
use crate::Server;

/// The longest time that a blocking query to the source datacenter waits for a change before it is
/// repeated.
pub(super) const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a paused replication task checks whether this server's state has changed, for example
/// because the leader has stored the fetched rows.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Copies the rows of `scope` from the datacenter `source`, until the future is dropped.
pub(super) async fn run(server: Server, scope: CopyScope, source: String) {
    let mut follower = Follower::new(scope.clone(), &source, server.shared.now());
    let mut input = FollowInput::Woken;
    let mut logger = ChangeLogger::default();
    let copy = ScopeCopy {
        server: &server,
        scope: &scope,
        source: &source,
    };
    loop {
        let current = CurrentContext::of(&server);
        let began = Instant::now();
        // Comparing all rows can take long, so it runs on a thread for blocking work.
        let step = if has_all_rows(&input) {
            let work = move || {
                let step = follower.step(current.context(), input);
                (step, follower)
            };
            let Ok((step, returned)) = spawn_blocking(work).await else {
                return;
            };
            follower = returned;
            // Pause for as long as the comparison of all rows took, up to `POLL_INTERVAL`, so that
            // comparisons do not run back to back if the source's rows change all the time.
            sleep(began.elapsed().min(POLL_INTERVAL)).await;
            step
        } else {
            follower.step(current.context(), input)
        };
        lock(&state(&server).statuses).insert(scope.clone(), follower.status().clone());
        logger.report(&copy, follower.status().error.as_ref());
        input = copy
            .carry_out(&follower, step)
            .await
            .unwrap_or_else(FollowInput::Failed);
    }
}

/// Returns true if `input` contains all of the source's rows, and not only its recent changes.
fn has_all_rows(input: &FollowInput) -> bool {
    match input {
        FollowInput::Changes(Some(changes)) => changes.is_complete,
        FollowInput::Earlier(_) => true,
        _ => false,
    }
}

/// The replication of one set of rows (`scope`) from another datacenter (`source`) to this one.
struct ScopeCopy<'a> {
    server: &'a Server,
    scope: &'a CopyScope,
    source: &'a str,
}

impl ScopeCopy<'_> {
    /// Performs the action that `follower` has asked for, and returns its result.
    async fn carry_out(
        &self,
        follower: &Follower,
        step: FollowStep,
    ) -> Result<FollowInput, CopyError> {
        let ScopeCopy {
            server,
            scope,
            source,
        } = *self;
        let token = CurrentContext::of(server).context().token();
        let is_interruptible = follower.is_interruptible();
        let until_outdated = async |interval| {
            while !follower.is_outdated(CurrentContext::of(server).context()) {
                sleep(interval).await;
            }
        };
        Ok(match step {
            FollowStep::Ask(query, wait) => tokio::select! {
                changes = changes(server, source, query, &token, wait) => {
                    FollowInput::Changes(changes.map_err(source_error)?)
                }
                () = until_outdated(POLL_INTERVAL), if is_interruptible => FollowInput::Woken,
            },
            // A server in one of the two datacenters runs an earlier version, so the source cannot
            // be asked for only its changes. Read all of its rows instead.
            FollowStep::AskEarlier(waits_for_change) => {
                let remote: Arc<dyn Cluster> = link(server, source).await.map_err(source_error)?;
                let index = follower.status().index;
                // Wait for a change in the datacenter that we replicate from, but stop waiting if
                // the local state changes first. Stopping early loses nothing, because all the
                // replicated rows are read again afterwards.
                if waits_for_change {
                    tokio::select! {
                        changed = rolling_upgrade::change(&*remote, scope, &token, index) => {
                            changed.map_err(source_error)?;
                        }
                        () = until_outdated(POLL_INTERVAL) => {}
                    }
                }
                FollowInput::Earlier(rolling_upgrade::rows(&*remote, scope, &token).await?)
            }
            // Ask the datacenter that we replicate from for its status. If that fails, pause, and
            // then let the state machine `follower` decide on the next step.
            FollowStep::AskStatus => match reconcile::federation_status(server, source).await {
                Ok(source_status) => FollowInput::FederationStatus(source_status),
                Err(_) => {
                    sleep(POLL_INTERVAL * 5).await;
                    FollowInput::Woken
                }
            },
            FollowStep::Store(commands) => {
                FollowInput::Stored(super::store(server, source, commands).await?)
            }
            FollowStep::Revoke(deletions) => {
                let sending = revoke(server, source, deletions, token);
                let sent = tokio::select! {
                    sent = timeout(REVOCATION_WAIT_MAX, sending) => sent,
                    () = until_outdated(POLL_INTERVAL), if is_interruptible => {
                        return Ok(FollowInput::Woken);
                    }
                };
                if let Ok(Err(error)) = sent {
                    tracing::debug!(
                        source,
                        why = %error,
                        "cannot revoke the tokens of logins that have ended"
                    );
                }
                // Carry on even if the primary could not be asked to delete the tokens. Replication
                // will show which of them still exist there, and their deletion is requested again
                // later.
                FollowInput::RevocationsSent
            }
            FollowStep::Pause(time) => {
                let _ = timeout(time, until_outdated(PAUSE_POLL_INTERVAL)).await;
                FollowInput::Woken
            }
        })
    }
}

/// Sends `deletions` to the primary datacenter `source`, so that it also deletes the ACL tokens
/// that were revoked in this datacenter.
async fn revoke(
    server: &Server,
    source: &str,
    deletions: Vec<Command>,
    token: Caller,
) -> Result<(), ClusterError> {
    let remote = link(server, source).await?;
    let write = Write {
        caller: token,
        ..Write::default()
    };
    let no_origin = None;
    let requests = deletions
        .into_iter()
        .map(|deletion| remote.pass_on(deletion, write.clone(), no_origin));
    for outcome in join_all(requests).await {
        outcome?;
    }
    Ok(())
}

/// Asks a datacenter for the changes that `query` selects. With `wait`, this is a blocking query
/// that waits for a higher index. Returns `None` if the datacenter runs an older version of
/// Tribune, which does not track changes for replication.
pub(super) fn changes<'a>(
    server: &'a Server,
    datacenter: &'a str,
    query: CopyQuery,
    token: &'a Caller,
    wait: Option<Index>,
) -> PendingResult<'a, Option<Box<SourceChanges>>> {
    Box::pin(async move {
        let remote: Arc<dyn Cluster> = link(server, datacenter).await?;
        let wait = wait.map(|index| Wait {
            index,
            max: QUIET_TIME_MAX,
        });
        let read = Read {
            wait,
            ..Read::of(token)
        };
        match remote.read(query::copies(query), read).await {
            Err(ClusterError::UnknownRequest) => Ok(None),
            Err(error) => Err(error),
            Ok(changes) => Ok((*changes).clone()),
        }
    })
}

/// What was last logged about the replication of one set of rows, so that the same message is not
/// repeated.
#[derive(Default)]
struct ChangeLogger {
    error: Option<CopyError>,
    differences: Option<String>,
}

impl ChangeLogger {
    fn report(&mut self, copy: &ScopeCopy<'_>, error: Option<&CopyError>) {
        let rows = status::subject(copy.scope);
        let source = copy.source;
        if self.error.as_ref() != error {
            match error {
                Some(error) => tracing::warn!(
                    rows, source, why = %error,
                    "cannot copy from another datacenter: the server will retry"
                ),
                None => tracing::info!(rows, source, "copying from another datacenter works again"),
            }
            self.error = error.cloned();
        }
        let shows_names = true;
        let differences = differences::summary(&copy.server.view(), copy.scope, shows_names);
        if self.differences != differences {
            match &differences {
                Some(reason) => {
                    tracing::warn!(rows, source, why = reason, "a copy differs from its source")
                }
                None => tracing::info!(rows, source, "replicated data matches its source again"),
            }
            self.differences = differences;
        }
    }
}
