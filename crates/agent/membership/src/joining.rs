//! Joins the agents that the configuration lists, retrying until one answers, and joins them again
//! whenever the members that this agent needs are gone from the gossip pool. Every attempt resolves
//! their names again, because all the machines behind a name may have been replaced.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_base::clock::whole_ms;
use tribune_base::entropy::random_u64;
use tribune_base::manual::Page;
use tribune_cloud::SearchLog;
use tribune_config::{CloudJoin, GossipPool};
use tribune_gossip::{ContactError, ContactErrorKind, Members, NodeName};
use tribune_gossip_driver::{Gossip, Stopped};
use tribune_ordering::Order as _;
use tribune_replica::cluster_identity::ClusterId;

/// The delay after the first failure to join an agent. It doubles with each further one.
pub const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
/// The delay after the first failure of cloud auto-join. It is longer than for a plain address,
/// because cloud providers limit the request rate of a whole account.
const CLOUD_DELAY_MIN: Duration = Duration::from_secs(1);
/// How many of the addresses from a cloud provider one attempt joins. A sample is enough, because
/// any agent that answers knows the others.
const CLOUD_AGENTS_MAX: usize = 32;
/// A warning is logged once an attempt to join has had no answer for this long. The attempt itself
/// takes longer to time out, and an operator who watches the log should not have to wait for that.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Why this agent has not joined another one.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("gossip is disabled: ports.serf_lan is -1")]
    NoLanPool,
    #[error("this agent has no pool between datacenters")]
    NoWanPool,
    #[error(transparent)]
    Stopped(#[from] Stopped),
    #[error("{0}")]
    NoAnswer(String),
    #[error(
        "{name:?} belongs to the cluster {other}, and this agent to {own}, so they share a pool \
         but do not use each other's servers. To move this agent, stop it, delete its data \
         directory (on a client agent only the file cluster-id there), and start it again with \
         retry_join"
    )]
    OtherCluster {
        name: NodeName,
        own: ClusterId,
        other: ClusterId,
    },
}

/// Joins the pool of the agent at `address`. Returns that agent's name, or `None` if the address
/// belongs to this agent itself.
///
/// # Errors
/// If the agent does not answer, or this agent has left the pool.
pub async fn join_one(gossip: &Gossip, address: SocketAddr) -> Result<Option<NodeName>, JoinError> {
    let joined = gossip.join(&[address.to_string()]).await?;
    match joined.failures.into_iter().next() {
        Some((_, error)) => Err(JoinError::NoAnswer(error.reason)),
        None => Ok(joined.reached.into_iter().next()),
    }
}

/// Joins the gossip pool through the address `agent`, retrying until it answers. Returns once the
/// local agent has left the pool.
///
/// `is_complete` says whether the pool has the members that the caller depends on, such as a server
/// of its datacenter. Whenever those members are lost, this function logs the message `loss` and
/// joins again.
///
/// After each join, `answered` receives the names of the agents that answered. The list is empty if
/// the address turns out to be the local agent's own.
pub async fn keep_joining_agent(
    gossip: &Gossip,
    pool: GossipPool,
    agent: &str,
    retry_interval: Duration,
    is_complete: &dyn Fn(&Members) -> bool,
    answered: Box<dyn Fn(Vec<NodeName>) + '_>,
    loss: &str,
) {
    let cloud = CloudJoin::parse(agent).ok();
    // `agent` is a plain address or a cloud auto-join string, which may contain secrets. Hide those
    // for logging. Joining is not affected: it uses the parsed `cloud`, or the plain address, which
    // stays unchanged.
    let agent = &CloudJoin::shown(agent);
    let mut members = gossip.watch();
    let delay_min = if cloud.is_some() {
        CLOUD_DELAY_MIN
    } else {
        RETRY_DELAY_MIN
    };
    let retry_interval = retry_interval.max(delay_min);
    // How long to wait after a join for the needed members, such as a server, before joining again.
    // A join can succeed without bringing them into the gossip pool.
    let mut members_timeout = delay_min;
    let mut cloud_search = cloud.map(|cloud| (SearchLog::new(&cloud), cloud));
    loop {
        let joined = match &mut cloud_search {
            Some((log, cloud)) => join_through_cloud(gossip, cloud, log, retry_interval).await,
            None => join_until_answered(gossip, pool, agent, retry_interval).await,
        };
        // Failed joins were retried above, so an error means that this agent has left the pool.
        let Ok(names) = joined else { return };

        // If the join address resolved only to this agent itself, DNS may list other agents soon.
        // So begin with a short wait, and double it each time, up to `retry_interval`.
        let reached_only_itself = names.is_empty();
        members_timeout = if reached_only_itself {
            (members_timeout * 2).min(retry_interval)
        } else {
            retry_interval
        };
        answered(names);

        let wait_for_members = timeout(members_timeout, members.wait_for(is_complete));
        let has_needed_members = wait_for_members.await.is_ok_and(|result| result.is_ok());
        if !has_needed_members {
            continue;
        }
        let has_lost_members = members
            .wait_for(|members| !is_complete(members))
            .await
            .is_ok();
        if has_lost_members {
            tracing::warn!(agent, "{loss}: this agent joins the address again");
        }
    }
}

/// Retries joining `agent` until it answers. Returns the names of the agents that answered, which
/// are empty if `agent` turns out to be this agent itself.
///
/// # Errors
/// If this agent has left the pool.
async fn join_until_answered(
    gossip: &Gossip,
    pool: GossipPool,
    agent: &str,
    retry_interval: Duration,
) -> Result<Vec<NodeName>, Stopped> {
    let mut delay = RETRY_DELAY_MIN;
    let mut has_warned = false;
    let agents = [agent.to_owned()];
    loop {
        let mut attempt = gossip.join(&agents);
        let joined = match timeout(SILENCE_MAX, &mut attempt).await {
            Ok(result) => result?,
            Err(_) if has_warned => attempt.await?,
            Err(_) => {
                warn_of_silence(gossip, pool, agent);
                has_warned = true;
                attempt.await?
            }
        };
        // A host name may resolve to several agents. Reaching one is enough, because that agent
        // knows all other members.
        if !joined.reached.is_empty() {
            return Ok(joined.reached);
        }
        let Some((_, error)) = joined.failures.first() else {
            // Without a success or a failure, `agent` is this agent's own address, which `join`
            // skips. There is nobody to join, so do not retry.
            return Ok(joined.reached);
        };
        if has_warned {
            tracing::debug!(agent, error = error.reason, "cannot join an agent");
        } else {
            warn_of_failed_join(pool, agent, &error.reason);
            has_warned = true;
        }
        sleep(delay).await;
        delay = (delay * 2).min(retry_interval);
    }
}

/// Reports an attempt to join `agent` that has had no answer for `SILENCE_MAX`.
fn warn_of_silence(gossip: &Gossip, pool: GossipPool, agent: &str) {
    let reason = format!("no answer within {} seconds", SILENCE_MAX.as_secs());
    warn_of_failed_join(pool, agent, &reason);
    let error = ContactError::new(ContactErrorKind::TimedOut, reason);
    gossip.note_join_failure(agent.to_owned(), error);
}

fn warn_of_failed_join(pool: GossipPool, agent: &str, error: &str) {
    let advice = pool.port_advice(agent);
    tracing::warn!(
        agent,
        error,
        hint = advice.as_deref(),
        see = %Page::CLUSTER,
        "cannot join an agent; trying again until it answers"
    );
}

/// Retries cloud auto-join until an agent answers. Each attempt asks the provider for addresses.
async fn join_through_cloud(
    gossip: &Gossip,
    cloud: &CloudJoin,
    log: &mut SearchLog,
    retry_interval: Duration,
) -> Result<Vec<NodeName>, Stopped> {
    let mut delay = CLOUD_DELAY_MIN;
    let mut last_logged_error = String::new();
    loop {
        let (error, pause) = match tribune_cloud::discover(cloud, log).await {
            Ok(found) => {
                let mut agents: Vec<_> = found.into_iter().collect();
                tracing::debug!(%cloud, ?agents, "the cloud has named agents to join");
                // Take a random sample.
                agents.order_by_cached_key(|_| random_u64());
                agents.truncate(CLOUD_AGENTS_MAX);
                let joined = gossip.join(&agents).await?;
                if !joined.reached.is_empty() {
                    return Ok(joined.reached);
                }
                let Some((agent, reason)) = joined.failures.iter().min() else {
                    // `join` reports neither a reached nor a failed address. So the cloud provider
                    // has listed only this agent's own address, which `join` skips. There is nobody
                    // to join, so do not retry.
                    return Ok(joined.reached);
                };
                let error = format!("none of the addresses answers, such as {agent}: {reason}");
                (log.explain(error), delay)
            }
            Err(error) => {
                let failure = ContactError::other(log.explain(&error));
                gossip.note_join_failure(cloud.to_string(), failure);
                (log.explain(&error), delay.max(error.retry_after()))
            }
        };
        if error != last_logged_error {
            tracing::warn!(%cloud, error, "cloud auto-join has found no agent yet, and will retry");
            last_logged_error = error;
        }
        // Add jitter, so that machines that started together do not query the provider together.
        let jitter = Duration::from_millis(random_u64() % whole_ms(delay / 2).max(1));
        sleep(pause + jitter).await;
        delay = (delay * 2).min(retry_interval);
    }
}
