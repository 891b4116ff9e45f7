//! Delays the creation of a session until its node and checks are registered. Right after an agent
//! starts, the leader does not know its node yet, and its services follow a moment after that.

use std::time::Duration;

use tokio::time::Instant;
use tribune_cluster::{ClusterError, Read, Wait, Write};
use tribune_gossip::MemberStatus;
use tribune_http_api::Api;
use tribune_state::catalog::{Catalog, SERF_HEALTH};
use tribune_state::session::SessionCommand;
use tribune_state::{Command, Index, NodeName, Outcome, Query, Refusal};

/// How long a new session waits for its node's registration, which usually takes under a second.
const REGISTRATION_TIME_MAX: Duration = Duration::from_secs(5);

/// Proposes a session command. The leader refuses a new session if its node or one of its checks
/// has not reached the catalog yet. If that node or check is expected to arrive soon, this function
/// retries whenever the node's checks change, for up to `REGISTRATION_TIME_MAX`.
///
/// # Errors
/// If the write fails, or the node cannot be read.
pub async fn propose(
    api: &Api,
    command: SessionCommand,
    write: Write,
) -> Result<Outcome, ClusterError> {
    let deadline = Instant::now() + REGISTRATION_TIME_MAX;
    let mut wait_index = None;
    loop {
        let proposed = Command::Session(command.clone());
        let outcome = api.cluster.propose(proposed, write.clone()).await?;
        let (Outcome::Refused(refusal), SessionCommand::Create(create)) = (&outcome, &command)
        else {
            return Ok(outcome);
        };
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() || !is_registering(api, &create.node, refusal) {
            return Ok(outcome);
        }

        // The first read does not block, because the missing node or check may have reached the
        // catalog since the session was refused. Later reads wait for a change.
        let read = Read {
            wait: wait_index.map(|index| Wait {
                index,
                max: time_left,
            }),
            ..Read::default()
        };
        let query = Query::Catalog(Catalog::NodeChecks(create.node.clone()).into());
        let index = api.cluster.ask(query, read).await?.answer().index;
        // A read that waits for index 0 would not block, so wait for at least 1.
        wait_index = Some(Index(index.0.max(1)));
    }
}

/// Returns true if a session was refused because of a node or check that will soon be in the
/// catalog. This holds for the node and the `serfHealth` check of any agent that is alive in the
/// gossip pool, and for this agent's own checks.
fn is_registering(api: &Api, node: &NodeName, refusal: &Refusal) -> bool {
    // The agents of another datacenter are not in this agent's gossip pool.
    if api.membership.is_remote {
        return false;
    }
    match refusal {
        Refusal::MissingNode => is_alive_in_pool(api, node),
        Refusal::MissingCheck(check) | Refusal::CheckNotPassing(check, _)
            if check == SERF_HEALTH =>
        {
            is_alive_in_pool(api, node)
        }
        Refusal::MissingCheck(check) => {
            let is_own_node = node.as_str().eq_ignore_ascii_case(&api.config.node.name);
            let Some(local) = &api.local else {
                return false;
            };
            is_own_node && local.checks().contains_key(check)
        }
        _ => false,
    }
}

fn is_alive_in_pool(api: &Api, node: &NodeName) -> bool {
    let pool = &api.membership.lan;
    let member_updates = pool.watch();
    let members = member_updates.borrow();
    // The caller wants to know whether `node` will soon appear in the catalog, which is normally
    // true of a living member of the gossip pool. If gossip is disabled, there is nothing to wait
    // for. This server is then the only agent, and it registers its own node before it accepts any
    // write.
    pool.has_gossip()
        && members.values().any(|member| {
            member.status == MemberStatus::Alive && member.name.eq_ignore_ascii_case(node.as_str())
        })
}
