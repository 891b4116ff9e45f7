//! Consul's agents that this server has lately refused. Its tags name them, for the diagnosis.

use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tribune_gossip::Members;
use tribune_gossip_driver::Stopped;
use tribune_replica::agents::{STREAMING_AGENT, UNCERTIFIED_AGENT};
use tribune_replica::consul_members::is_consul;

use crate::LanPool;

/// An agent that is refused soon tries again. It is named for this long after its last try.
const AGENT_SHOWN_FOR: Duration = Duration::from_secs(120);

/// The name of the last agent with each problem.
#[derive(Debug)]
pub struct RefusedAgents {
    members: watch::Receiver<Members>,
    streaming: watch::Sender<String>,
    uncertified: watch::Sender<String>,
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
    fn note(&self, last: &watch::Sender<String>, address: IpAddr) {
        let members = self.members.borrow();
        let mut found =
            members.values().filter(|member| member.address.ip().to_canonical() == address);
        if let Some(agent) = found.find(|member| is_consul(member)) {
            last.send_replace(agent.name.to_string());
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

/// Tells the other servers of the last agent with some problem, for the diagnosis.
async fn name_agents(
    pool: &LanPool,
    tag: &'static str,
    last: &watch::Sender<String>,
) -> Result<(), Stopped> {
    let (mut last, mut is_named) = (last.subscribe(), false);
    loop {
        let is_noted = timeout(AGENT_SHOWN_FOR, last.changed()).await.is_ok();
        let name = is_noted.then(|| last.borrow_and_update().clone());
        if is_noted || is_named {
            pool.set_tags([(tag, name.as_deref())]).await?;
        }
        is_named = is_noted;
        // Many agents may have the problem, and each change of a tag goes to the whole pool.
        if is_named {
            sleep(AGENT_SHOWN_FOR / 2).await;
        }
    }
}
