//! `operator promote`, as the agent that was asked sees it: it lets the datacenter begin, and waits
//! until that is the primary and the others follow.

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

/// The new primary tries for ten seconds to get the last changes.
const MOVE_TIME_MAX: Duration = Duration::from_secs(20);
/// The others hear of it by gossip.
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
    /// In the words of the promoted datacenter.
    #[error("{0}")]
    Failed(String),
}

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
        Ok(CallOutcome::Failed(why)) => return Err(PromotionError::Failed(why)),
        Ok(_) | Err(ClusterError::UnknownRequest) => {
            let why = PromotionError::EarlierVersion(name.to_owned());
            let datacenter = name.to_owned();
            let obstacles = vec![why.to_string()];
            let report = Promotion {
                datacenter,
                obstacles,
                ..Promotion::default()
            };
            return if options.is_dry_run && !options.is_forced {
                Ok(report)
            } else {
                Err(why)
            };
        }
        Err(error) => return Err(error.into()),
    };
    if options.is_dry_run || !report.obstacles.is_empty() && !options.is_forced {
        return Ok(report);
    }
    let mut until = Instant::now() + MOVE_TIME_MAX;
    loop {
        let was_done = report.is_done;
        look(federation, &mut report).await?;
        if report.is_done && !was_done {
            until = Instant::now() + FOLLOW_TIME_MAX;
        }
        let is_awaited = |name: &String| !report.unanswered.contains(name);
        if report.is_done && !report.pending.iter().any(is_awaited) || Instant::now() >= until {
            return Ok(report);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks each datacenter for its primary.
async fn look(federation: &Arc<Federation>, report: &mut Promotion) -> Result<(), PromotionError> {
    let silent = &report.unanswered;
    let all = federation.ask_all(|cluster, name| {
        let is_silent = silent.iter().any(|silent| silent == name);
        async move {
            if is_silent {
                Err(ClusterError::NoLeader)
            } else {
                let call = ServerCall::Copies(Box::new(CopyCall::Standing));
                cluster.call(call, Caller::Anonymous).await
            }
        }
    });
    let primaries = all.await.into_iter().map(|(name, outcome)| match outcome {
        Ok(CallOutcome::Copies(CopyOutcome::Standing(Some(it)))) => (name, Some(it.primary)),
        _ => (name, None),
    });
    note_followers(report, primaries)
}

/// Each datacenter comes with its primary, if it has answered.
fn note_followers(
    report: &mut Promotion,
    primaries: impl IntoIterator<Item = (String, Option<String>)>,
) -> Result<(), PromotionError> {
    (report.following, report.pending) = Default::default();
    for (name, primary) in primaries {
        let follows = primary.as_ref() == Some(&report.datacenter);
        // A datacenter with its own tokens has no part in this.
        let is_apart = primary.as_ref() == Some(&name) && name != report.previous;
        if name == report.datacenter {
            if let Some(winner) = primary.filter(|it| !follows && *it != report.previous) {
                return Err(PromotionError::Overtaken(winner));
            }
            report.is_done |= follows;
        } else if follows {
            report.following.push(name);
        } else if !is_apart {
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
