//! Consul's agents that this server recently refused. Its tags name them, for the diagnosis.

use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tribune_gossip::Members;
use tribune_gossip_driver::Stopped;
use tribune_replica::agents::{CERTIFIED_AGENT, STREAMING_AGENT, UNCERTIFIED_AGENT};
use tribune_replica::consul_members::is_consul;
use tribune_sorted::SortedMap;

use crate::LanPool;
use crate::certificate_refusals::{
    AGENT_SHOWN_FOR, CertificateRefusals, CertificateTags, NAMES_MAX, Proof,
};

/// Each change of a tag goes to the whole pool, so changes are at least this far apart.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);

/// The agents with each problem.
#[derive(Debug)]
pub struct RefusedAgents {
    members: watch::Receiver<Members>,
    /// The time of each agent's last try, by its name.
    streaming: watch::Sender<SortedMap<String, Instant>>,
    uncertified: watch::Sender<CertificateRefusals>,
}

impl RefusedAgents {
    pub(crate) fn new(members: watch::Receiver<Members>) -> RefusedAgents {
        let (streaming, uncertified) = Default::default();
        RefusedAgents {
            members,
            streaming,
            uncertified,
        }
    }

    /// A peer has tried to stream from this server, which cannot serve that.
    pub fn note_streaming(&self, address: IpAddr) {
        let Some(name) = self.agent_at(address) else {
            return;
        };
        self.streaming.send_modify(|known| {
            if known.len() < NAMES_MAX || known.contains_key(&name) {
                known.insert(name, Instant::now());
            }
        });
    }

    /// This server has refused the certificate of a peer, or refused to sign its first one.
    pub fn note_uncertified(&self, address: IpAddr) {
        self.refuse(address, Proof::Connected);
    }

    /// This server has refused to renew the certificate of a peer, which may still be valid.
    pub fn note_unrenewed(&self, address: IpAddr) {
        self.refuse(address, Proof::Signed);
    }

    /// This server has admitted a peer's connection for calls.
    pub fn note_connected(&self, address: IpAddr) {
        self.uncertified
            .send_modify(|known| known.prove(address, Proof::Connected, Instant::now()));
    }

    /// This server has given a peer a certificate for itself.
    pub fn note_signed(&self, address: IpAddr) {
        self.uncertified
            .send_modify(|known| known.prove(address, Proof::Signed, Instant::now()));
    }

    fn refuse(&self, address: IpAddr, needs: Proof) {
        if let Some(name) = self.agent_at(address) {
            self.uncertified
                .send_modify(|known| known.refuse(&name, address, needs, Instant::now()));
        }
    }

    /// Anybody can connect, so only one of Consul's members is noted.
    fn agent_at(&self, address: IpAddr) -> Option<String> {
        let members = self.members.borrow();
        let mut found = members
            .values()
            .filter(|member| member.address.ip().to_canonical() == address);
        found
            .find(|member| is_consul(member))
            .map(|agent| agent.name.to_string())
    }
}

/// Keeps the tags current, until the pool stops.
pub(crate) async fn publish(pool: &LanPool) -> Result<((), ()), Stopped> {
    tokio::try_join!(publish_streaming(pool), publish_certificates(pool))
}

async fn publish_streaming(pool: &LanPool) -> Result<(), Stopped> {
    let refusals = &pool.refused.streaming;
    while refusals
        .subscribe()
        .wait_for(|known| !known.is_empty())
        .await
        .is_ok()
    {
        refusals.send_modify(|known| known.retain(|_, tried| tried.elapsed() < AGENT_SHOWN_FOR));
        let names: Vec<_> = refusals.borrow().keys().cloned().collect();
        pool.set_tags([(STREAMING_AGENT, tag_value(&names).as_deref())])
            .await?;
        sleep(PUBLISH_INTERVAL).await;
    }
    Ok(())
}

async fn publish_certificates(pool: &LanPool) -> Result<(), Stopped> {
    let refusals = &pool.refused.uncertified;
    while refusals
        .subscribe()
        .wait_for(|known| !known.is_empty())
        .await
        .is_ok()
    {
        let mut tags = CertificateTags::default();
        refusals.send_modify(|known| {
            tags = known.update(&pool.members.borrow(), &pool.name, Instant::now());
        });
        pool.set_tags([
            (UNCERTIFIED_AGENT, tag_value(&tags.uncertified).as_deref()),
            (CERTIFIED_AGENT, tag_value(&tags.certified).as_deref()),
        ])
        .await?;
        sleep(PUBLISH_INTERVAL).await;
    }
    Ok(())
}

fn tag_value(lines: &[String]) -> Option<String> {
    (!lines.is_empty()).then(|| lines.join("\n"))
}
