//! Consul's agents that this server recently refused. Its tags name them, for the diagnosis.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tribune_gossip::Members;
use tribune_gossip_driver::Stopped;
use tribune_replica::agents::{STREAMING_AGENT, UNCERTIFIED_AGENT};
use tribune_replica::consul_members::is_consul;

use crate::LanPool;

/// An agent that is refused soon tries again. It is named for this long after its last try.
const AGENT_SHOWN_FOR: Duration = Duration::from_secs(120);
/// Each change of a tag goes to the whole pool, so changes are at least this far apart.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);
/// The tags have no room for more. The log names every agent.
const NAMES_MAX: usize = 32;

/// The time of each agent's last try, by its name.
type Refusals = BTreeMap<String, Instant>;

/// The agents with each problem.
#[derive(Debug)]
pub struct RefusedAgents {
    members: watch::Receiver<Members>,
    streaming: watch::Sender<Refusals>,
    uncertified: watch::Sender<Refusals>,
}

impl RefusedAgents {
    pub(crate) fn new(members: watch::Receiver<Members>) -> RefusedAgents {
        let (streaming, uncertified) = Default::default();
        RefusedAgents { members, streaming, uncertified }
    }

    /// A peer has tried to stream from this server, which cannot serve that.
    pub fn note_streaming(&self, address: IpAddr) {
        self.note(&self.streaming, address);
    }

    /// This server has refused the certificate of a peer, or refused to sign one for it.
    pub fn note_uncertified(&self, address: IpAddr) {
        self.note(&self.uncertified, address);
    }

    /// Anybody can connect, so only one of Consul's members is noted.
    fn note(&self, refusals: &watch::Sender<Refusals>, address: IpAddr) {
        let members = self.members.borrow();
        let mut found =
            members.values().filter(|member| member.address.ip().to_canonical() == address);
        if let Some(agent) = found.find(|member| is_consul(member)) {
            refusals.send_modify(|known| {
                if known.len() < NAMES_MAX || known.contains_key(&*agent.name) {
                    known.insert(agent.name.to_string(), Instant::now());
                }
            });
        }
    }
}

/// Keeps the tags current, until the pool stops.
pub(crate) async fn publish(pool: &LanPool) -> Result<((), ()), Stopped> {
    tokio::try_join!(
        name_agents(pool, STREAMING_AGENT, &pool.refused.streaming),
        name_agents(pool, UNCERTIFIED_AGENT, &pool.refused.uncertified)
    )
}

/// Lists the agents with one problem in a tag, one name on each line.
async fn name_agents(
    pool: &LanPool,
    tag: &'static str,
    refusals: &watch::Sender<Refusals>,
) -> Result<(), Stopped> {
    while refusals.subscribe().wait_for(|known| !known.is_empty()).await.is_ok() {
        refusals.send_modify(|known| known.retain(|_, tried| tried.elapsed() < AGENT_SHOWN_FOR));
        let names = Vec::from_iter(refusals.borrow().keys().cloned()).join("\n");
        pool.set_tags([(tag, Some(names.as_str()).filter(|names| !names.is_empty()))]).await?;
        sleep(PUBLISH_INTERVAL).await;
    }
    Ok(())
}
