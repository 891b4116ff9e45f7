//! Waits with a new session until the node and its checks are registered. Just after the start of
//! an agent the leader does not know it yet, and its own services follow a moment later.

use std::time::Duration;

use tokio::time::Instant;
use tribune_cluster::{ClusterError, Read, Wait, Write};
use tribune_gossip::MemberStatus;
use tribune_http_api::Api;
use tribune_state::catalog::{Catalog, SERF_HEALTH};
use tribune_state::session::SessionCommand;
use tribune_state::{Command, Index, NodeName, Outcome, Query, Refusal};

/// How long a session waits for the registration. Usually it takes less than a second.
const REGISTRATION_TIME_MAX: Duration = Duration::from_secs(5);

/// Writes the command. If the state refuses it only because of a registration that is on its way,
/// this tries again at each change of the node.
///
/// # Errors
/// If the write fails, or the node cannot be read.
pub async fn propose(
    api: &Api,
    command: SessionCommand,
    write: Write,
) -> Result<Outcome, ClusterError> {
    let until = Instant::now() + REGISTRATION_TIME_MAX;
    let mut wait = None;
    loop {
        let proposed = Command::Session(command.clone());
        let outcome = api.cluster.propose(proposed, write.clone()).await?;
        let (Outcome::Refused(why), SessionCommand::Create(create)) = (&outcome, &command) else {
            return Ok(outcome);
        };
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || !is_registering(api, &create.node, why) {
            return Ok(outcome);
        }
        // The first read may already have what was missing, the next ones wait for a change.
        let read = Read {
            wait: wait.map(|index| Wait { index, max: left }),
            ..Read::default()
        };
        let query = Query::Catalog(Catalog::NodeChecks(create.node.clone()).into());
        let index = api.cluster.ask(query, read).await?.answer().index;
        wait = Some(Index(index.0.max(1)));
    }
}

/// True if the state will soon have what it misses: the node of an agent that is alive in the pool
/// with its check, or a check of this agent.
fn is_registering(api: &Api, node: &NodeName, why: &Refusal) -> bool {
    let is_alive = || {
        let pool = &api.membership.lan;
        let members = pool.watch();
        let members = members.borrow();
        // Without gossip, a server has registered itself before it accepts writes.
        pool.has_gossip()
            && members.values().any(|member| {
                member.status == MemberStatus::Alive
                    && member.name.eq_ignore_ascii_case(node.as_str())
            })
    };
    match why {
        _ if api.membership.is_remote => false,
        Refusal::MissingNode => is_alive(),
        Refusal::MissingCheck(check) | Refusal::CheckNotPassing(check, _)
            if check == SERF_HEALTH =>
        {
            is_alive()
        }
        Refusal::MissingCheck(check) => {
            let is_own = node.as_str().eq_ignore_ascii_case(&api.config.node.name);
            is_own
                && api
                    .local
                    .as_ref()
                    .is_some_and(|local| local.checks().contains_key(check))
        }
        _ => false,
    }
}
