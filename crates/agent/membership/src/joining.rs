//! Joins the agents that the configuration names, until one answers, and again whenever the pool
//! lacks what they are needed for. Each attempt looks their names up: the machines behind a name
//! may all have been replaced.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tribune_base::clock::whole_ms;
use tribune_base::entropy::random_u64;
use tribune_cloud::SearchLog;
use tribune_config::CloudJoin;
use tribune_gossip::{Members, NodeName};
use tribune_gossip_driver::{Gossip, Stopped};
use tribune_ordering::Order as _;
use tribune_replica::clusters::ClusterId;

/// The delay after the first failure to join an agent. It doubles with each further one.
pub const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
/// The same for a cloud, which limits the requests of a whole account.
const CLOUD_DELAY_MIN: Duration = Duration::from_secs(1);
/// One attempt joins this many of the addresses that a cloud names. Any of them knows the others.
const CLOUD_AGENTS_MAX: usize = 32;
/// An agent to join that does not answer for this long is reported.
const SILENCE_MAX: Duration = Duration::from_secs(10);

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

/// Joins the pool of an agent. Returns its name; none if it is this one.
///
/// # Errors
/// The reason, if it does not answer.
pub async fn join_one(gossip: &Gossip, address: SocketAddr) -> Result<Option<NodeName>, JoinError> {
    let joined = gossip.join(&[address.to_string()]).await?;
    match joined.failures.into_iter().next() {
        Some((_, why)) => Err(JoinError::NoAnswer(why)),
        None => Ok(joined.reached.into_iter().next()),
    }
}

/// Joins an agent until it has answered, and again whenever `is_complete` is false for the members.
/// Calls `answered` each time with the names of the agents that did; none if it was this one.
/// `loss` says in the log that they are incomplete again. Returns once this agent has left the
/// pool.
pub async fn keep_joining_agent(
    gossip: &Gossip,
    agent: &str,
    retry_interval: Duration,
    is_complete: &dyn Fn(&Members) -> bool,
    answered: Box<dyn Fn(Vec<NodeName>) + '_>,
    loss: &str,
) {
    let cloud = CloudJoin::parse(agent).ok();
    let agent = &CloudJoin::shown(agent);
    let mut members = gossip.watch();
    let mut pause = if cloud.is_some() {
        CLOUD_DELAY_MIN
    } else {
        RETRY_DELAY_MIN
    };
    let retry_interval = retry_interval.max(pause);
    let mut cloud = cloud.map(|cloud| (SearchLog::new(&cloud), cloud));
    loop {
        let joined = match &mut cloud {
            Some((log, cloud)) => join_through_cloud(gossip, cloud, log, retry_interval).await,
            None => join_until_answered(gossip, agent, retry_interval).await,
        };
        let Ok(names) = joined else { return };
        // A name that leads only to this agent may get more addresses in a moment.
        pause = if names.is_empty() {
            (pause * 2).min(retry_interval)
        } else {
            retry_interval
        };
        answered(names);
        let found = timeout(pause, members.wait_for(is_complete)).await;
        let is_found = found.is_ok_and(|found| found.is_ok());
        if is_found
            && members
                .wait_for(|members| !is_complete(members))
                .await
                .is_ok()
        {
            tracing::warn!(agent, "{loss}: this agent joins the address again");
        }
    }
}

/// Tries until an agent has answered, and returns its name. It may turn out to be this one.
///
/// # Errors
/// If this agent has left the pool.
async fn join_until_answered(
    gossip: &Gossip,
    agent: &str,
    retry_interval: Duration,
) -> Result<Vec<NodeName>, Stopped> {
    let mut delay = RETRY_DELAY_MIN;
    let mut report_at = Some(Instant::now() + SILENCE_MAX);
    loop {
        let joined = gossip.join(&[agent.to_owned()]).await?;
        // One of the addresses of a name is enough: it knows the others.
        let is_missing = joined.reached.is_empty();
        let Some((_, error)) = joined.failures.first().filter(|_| is_missing) else {
            return Ok(joined.reached);
        };
        if report_at.is_some_and(|at| Instant::now() >= at) {
            report_at = None;
            tracing::warn!(
                agent,
                error,
                "cannot join an agent; trying again until it answers"
            );
        } else {
            tracing::debug!(agent, error, "cannot join an agent");
        }
        sleep(delay).await;
        delay = (delay * 2).min(retry_interval);
    }
}

/// Like [`join_until_answered`], with the addresses that a cloud names at each attempt.
async fn join_through_cloud(
    gossip: &Gossip,
    cloud: &CloudJoin,
    log: &mut SearchLog,
    retry_interval: Duration,
) -> Result<Vec<NodeName>, Stopped> {
    let mut delay = CLOUD_DELAY_MIN;
    let mut reported = String::new();
    loop {
        let (error, pause) = match tribune_cloud::discover(cloud, log).await {
            Ok(found) => {
                let mut agents = Vec::from_iter(found);
                tracing::debug!(%cloud, ?agents, "the cloud has named agents to join");
                agents.order_by_cached_key(|_| random_u64());
                agents.truncate(CLOUD_AGENTS_MAX);
                let joined = gossip.join(&agents).await?;
                let Some((agent, why)) = joined
                    .failures
                    .iter()
                    .min()
                    .filter(|_| joined.reached.is_empty())
                else {
                    return Ok(joined.reached);
                };
                let error = format!("none of the addresses answers, such as {agent}: {why}");
                (log.explain(error), delay)
            }
            Err(error) => {
                gossip.note_join_failure(cloud.to_string(), log.explain(&error));
                (log.explain(&error), delay.max(error.retry_after()))
            }
        };
        if error != reported {
            tracing::warn!(%cloud, error, "cloud auto-join has found no agent yet, and will retry");
            reported = error;
        }
        // Machines that have started together must not ask together.
        sleep(pause + Duration::from_millis(random_u64() % whole_ms(delay / 2).max(1))).await;
        delay = (delay * 2).min(retry_interval);
    }
}
