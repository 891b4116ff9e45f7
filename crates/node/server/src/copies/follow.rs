//! Runs the follower of one scope: its reads from the source, and its writes here.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tribune_base::task::{join_all, spawn_blocking};
use tribune_cluster::{Cluster, ClusterError, PendingResult, Read, Wait, Write};
use tribune_federation::logins::REVOCATION_WAIT_MAX;
use tribune_federation::{CopyError, FollowInput, FollowStep, Follower, differences};
use tribune_replica::requests::ServerAccess as _;
use tribune_state::copies::{CopyQuery, CopyScope, SourceChanges};
use tribune_state::{Caller, Command, Index, query};

use super::{
    POLL_INTERVAL, SiteNow, arrange, link, lock, rolling_upgrade, source_error, state, status,
};
use crate::Server;

/// Without a change, the source is asked again after this time.
pub(super) const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// A server that waits for the leader's write looks this often.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until it is dropped.
pub(super) async fn run(server: Server, scope: CopyScope, source: String) {
    let mut follower = Follower::new(scope.clone(), &source, server.shared.now());
    let mut input = FollowInput::Woken;
    let mut log = Log::default();
    let copy = Copy {
        server: &server,
        scope: &scope,
        source: &source,
    };
    loop {
        let (now, began) = (SiteNow::of(&server), Instant::now());
        let step = if has_all_rows(&input) {
            let work = move || (follower.step(now.site(), input), follower);
            let Ok((step, returned)) = spawn_blocking(work).await else {
                return;
            };
            follower = returned;
            // A source that changes all the time takes half of a thread at most.
            sleep(began.elapsed().min(POLL_INTERVAL)).await;
            step
        } else {
            follower.step(now.site(), input)
        };
        lock(&state(&server).statuses).insert(scope.clone(), follower.status().clone());
        log.report(&copy, follower.status().error.as_ref());
        input = copy
            .carry_out(&follower, step)
            .await
            .unwrap_or_else(FollowInput::Failed);
    }
}

fn has_all_rows(input: &FollowInput) -> bool {
    match input {
        FollowInput::Changes(Some(changes)) => changes.is_complete,
        input => matches!(input, FollowInput::Earlier(_)),
    }
}

struct Copy<'a> {
    server: &'a Server,
    scope: &'a CopyScope,
    source: &'a str,
}

impl Copy<'_> {
    async fn carry_out(
        &self,
        follower: &Follower,
        step: FollowStep,
    ) -> Result<FollowInput, CopyError> {
        let Copy {
            server,
            scope,
            source,
        } = *self;
        let token = SiteNow::of(server).site().token();
        let is_interruptible = follower.is_interruptible();
        let outdated = async |interval| {
            while !follower.is_outdated(SiteNow::of(server).site()) {
                sleep(interval).await;
            }
        };
        Ok(match step {
            FollowStep::Ask(query, wait) => tokio::select! {
                changes = changes(server, source, query, &token, wait) => {
                    FollowInput::Changes(changes.map_err(source_error)?)
                }
                () = outdated(POLL_INTERVAL), if is_interruptible => FollowInput::Woken,
            },
            FollowStep::AskEarlier(waits) => {
                let there: Arc<dyn Cluster> = link(server, source).await.map_err(source_error)?;
                let index = follower.status().index;
                tokio::select! {
                    changed = rolling_upgrade::change(&*there, scope, &token, index), if waits => {
                        changed.map_err(source_error)?;
                    }
                    () = outdated(POLL_INTERVAL), if waits => {}
                    else => {}
                }
                FollowInput::Earlier(rolling_upgrade::rows(&*there, scope, &token).await?)
            }
            FollowStep::AskStanding => match arrange::standing(server, source).await {
                Ok(standing) => FollowInput::Standing(standing),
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
                    () = outdated(POLL_INTERVAL), if is_interruptible => {
                        return Ok(FollowInput::Woken);
                    }
                };
                if let Ok(Err(why)) = sent {
                    tracing::debug!(source, %why, "cannot revoke the tokens of ended logins");
                }
                FollowInput::RevocationsSent
            }
            FollowStep::Pause(time) => {
                let _ = timeout(time, outdated(PAUSE_POLL_INTERVAL)).await;
                FollowInput::Woken
            }
        })
    }
}

/// Asks the source to delete tokens.
async fn revoke(
    server: &Server,
    source: &str,
    deletions: Vec<Command>,
    token: Caller,
) -> Result<(), ClusterError> {
    let there = link(server, source).await?;
    let write = Write {
        caller: token,
        ..Write::default()
    };
    let sent = deletions
        .into_iter()
        .map(|deletion| there.pass_on(deletion, write.clone(), None));
    for outcome in join_all(sent).await {
        outcome?;
    }
    Ok(())
}

/// None if the datacenter records no lineage.
pub(super) fn changes<'a>(
    server: &'a Server,
    datacenter: &'a str,
    query: CopyQuery,
    token: &'a Caller,
    wait: Option<Index>,
) -> PendingResult<'a, Option<Box<SourceChanges>>> {
    Box::pin(async move {
        let there: Arc<dyn Cluster> = link(server, datacenter).await?;
        let wait = wait.map(|index| Wait {
            index,
            max: QUIET_TIME_MAX,
        });
        match there
            .read(
                query::copies(query),
                Read {
                    wait,
                    ..Read::of(token)
                },
            )
            .await
        {
            Err(ClusterError::UnknownRequest) => Ok(None),
            changes => Ok(Option::clone(&*changes?)),
        }
    })
}

/// What the log has said of a copy.
#[derive(Default)]
struct Log {
    error: Option<CopyError>,
    differences: Option<String>,
}

impl Log {
    fn report(&mut self, copy: &Copy<'_>, error: Option<&CopyError>) {
        let rows = status::subject(copy.scope);
        let source = copy.source;
        if self.error.as_ref() != error {
            match error {
                Some(why) => tracing::warn!(
                    rows, source, %why,
                    "cannot copy from another datacenter: the server will retry"
                ),
                None => tracing::info!(rows, source, "copying from another datacenter works again"),
            }
            self.error = error.cloned();
        }
        let differences = differences::summary(&copy.server.view(), copy.scope, true);
        if self.differences != differences {
            match &differences {
                Some(why) => tracing::warn!(rows, source, why, "a copy differs from its source"),
                None => tracing::info!(rows, source, "a copy is equal to its source again"),
            }
            self.differences = differences;
        }
    }
}
