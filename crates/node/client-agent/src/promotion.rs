//! Runs `operator promote` on the agent that received the request: tells a datacenter to take over,
//! and waits until that datacenter is the primary and the others follow it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::operator::copies::Promotion;
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{
    CallOutcome, CopyCall, CopyOutcome, PromoteOptions, ServerCall,
};
use tribune_state::Caller;

use crate::federation::Federation;

/// How long to wait for the chosen datacenter to become the primary. Before it takes over, it
/// spends up to ten seconds trying to fetch the latest changes from the old primary.
const MOVE_TIME_MAX: Duration = Duration::from_secs(20);
/// How long to wait for the other datacenters to recognize the new primary. They learn of it by
/// gossip.
const FOLLOW_TIME_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum PromotionError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("{0} runs an earlier version: upgrade it first")]
    EarlierVersion(String),
    #[error("{0} was promoted at the same time, and is the primary now")]
    Overtaken(String),
    /// The chosen datacenter refused to become the primary, or failed to. The string is its reason.
    #[error("{0}")]
    Failed(String),
}

/// Makes the datacenter `name` the primary, and reports which datacenters follow it.
///
/// # Errors
/// If the datacenter cannot be asked, refuses the token, or cannot take over.
pub async fn promote(
    federation: &Arc<Federation>,
    name: &str,
    options: PromoteOptions,
    caller: Caller,
) -> Result<Promotion, PromotionError> {
    let call = ServerCall::Copies(Box::new(CopyCall::Promote(options)));
    let mut report = match federation.cluster(name).await?.call(call, caller).await {
        Ok(CallOutcome::Copies(CopyOutcome::Promotion(report))) => *report,
        Ok(CallOutcome::Failed(reason)) => return Err(PromotionError::Failed(reason)),
        Ok(_) | Err(ClusterError::UnknownRequest) => {
            let error = PromotionError::EarlierVersion(name.to_owned());
            // The operator wants to make the datacenter `name` the primary, but its version of
            // Tribune is too old for that. A plain dry run returns a report that lists this as an
            // obstacle.
            //
            // A dry run with `is_forced` returns an error instead. Forcing normally overrides the
            // listed obstacles, but cannot make an old version support promotion. So a report would
            // wrongly suggest that the real run can succeed.
            if options.is_dry_run && !options.is_forced {
                return Ok(Promotion {
                    datacenter: name.to_owned(),
                    obstacles: vec![error.to_string()],
                    ..Promotion::default()
                });
            }
            return Err(error);
        }
        Err(error) => return Err(error.into()),
    };
    let is_blocked = !report.obstacles.is_empty() && !options.is_forced;
    if options.is_dry_run || is_blocked {
        return Ok(report);
    }

    // There are two deadlines. The chosen datacenter has `MOVE_TIME_MAX` to become the primary,
    // which sets `report.is_done`. The other datacenters then have `FOLLOW_TIME_MAX` to recognize
    // it.
    let mut deadline = Instant::now() + MOVE_TIME_MAX;
    loop {
        let was_done = report.is_done;
        poll_primaries(federation, &mut report).await?;
        let has_just_taken_over = report.is_done && !was_done;
        if has_just_taken_over {
            deadline = Instant::now() + FOLLOW_TIME_MAX;
        }

        // `pending` lists the datacenters that do not follow the new primary yet. Wait for them,
        // except for those that were already unreachable before the promotion began (`unanswered`).
        let has_all_followers = report
            .pending
            .iter()
            .all(|name| report.unanswered.contains(name));
        let is_complete = report.is_done && has_all_followers;
        if is_complete || Instant::now() >= deadline {
            return Ok(report);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks each datacenter which one it considers the primary, and records the answers in `report`.
async fn poll_primaries(
    federation: &Arc<Federation>,
    report: &mut Promotion,
) -> Result<(), PromotionError> {
    let unanswered = &report.unanswered;
    let statuses = federation.ask_all(|cluster, name| {
        // Skip the datacenters that were already unreachable during the checks before the
        // promotion. Asking them would probably just delay each poll until a timeout.
        let is_silent = unanswered.iter().any(|silent| silent == name);
        async move {
            if is_silent {
                // Do not ask a datacenter that was unreachable before, and treat it as if the call
                // had failed. The kind of error does not matter, because the code below ignores it.
                Err(ClusterError::NoLeader)
            } else {
                let call = ServerCall::Copies(Box::new(CopyCall::FederationStatus));
                cluster.call(call, Caller::Anonymous).await
            }
        }
    });
    let primaries = statuses
        .await
        .into_iter()
        .map(|(name, outcome)| match outcome {
            Ok(CallOutcome::Copies(CopyOutcome::FederationStatus(Some(status)))) => {
                (name, Some(status.primary))
            }
            _ => (name, None),
        });
    note_followers(report, primaries)
}

/// Records in `report` which datacenters follow the new primary. `primaries` pairs the name of each
/// datacenter with the primary that it reported, or with `None` if it reported none.
fn note_followers(
    report: &mut Promotion,
    primaries: impl IntoIterator<Item = (String, Option<String>)>,
) -> Result<(), PromotionError> {
    report.following.clear();
    report.pending.clear();
    let new_primary = &report.datacenter;
    let old_primary = &report.previous;
    for (name, primary) in primaries {
        let follows = primary.as_ref() == Some(new_primary);
        // Some datacenters replicate from no other one, and so name themselves as the primary. They
        // will never switch to the new primary, so do not wait for them. The previous primary also
        // names itself at first, but it must switch, so it does not count as one of those.
        let is_independent = primary.as_ref() == Some(&name) && name != *old_primary;
        if name == *new_primary {
            // `name` is the datacenter that we are promoting. It should report either itself or the
            // old primary as the primary. If it reports some third datacenter, then the third one
            // was promoted at the same time and has won.
            let third_primary = primary.filter(|primary| !follows && primary != old_primary);
            if let Some(winner) = third_primary {
                return Err(PromotionError::Overtaken(winner));
            }
            report.is_done |= follows;
        } else if follows {
            report.following.push(name);
        } else if !is_independent {
            report.pending.push(name);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loser_of_two_promotions_hears_who_has_won() {
        let datacenter = "north".to_owned();
        let previous = "east".to_owned();
        let mut report = Promotion {
            datacenter,
            previous,
            ..Promotion::default()
        };
        let mut note = |primary: &str| {
            note_followers(
                &mut report,
                [("north".to_owned(), Some(primary.to_owned()))],
            )
        };
        assert!(note("east").is_ok() && note("north").is_ok());
        assert!(matches!(note("west"), Err(PromotionError::Overtaken(name)) if name == "west"));
    }
}
