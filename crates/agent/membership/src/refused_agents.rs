//! Tracks the Consul agents that this server recently refused, and lists them in its gossip tags
//! so that the cluster's diagnosis can name them to an operator.
//!
//! The refusals are stored in watch channels. Each serves as a lock around its data, and also wakes
//! the loop that publishes it. That loop runs until the last entry has expired.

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

/// The minimum time between two updates of a gossip tag that lists refused Consul agents. Updates
/// are limited because each one is sent to the whole pool.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);

/// The Consul agents whose requests this server has refused recently. Either they tried to use
/// Consul's streaming backend, which Tribune does not support, or they lack a valid certificate.
#[derive(Debug)]
pub struct RefusedAgents {
    members: watch::Receiver<Members>,
    /// When each agent last tried to use Consul's streaming backend, by the agent's name.
    streaming: watch::Sender<SortedMap<String, Instant>>,
    /// Tracks which agents lack a valid certificate. An agent is cleared once it connects with a
    /// valid certificate or gets a new one signed, depending on why it was refused.
    uncertified: watch::Sender<CertificateRefusals>,
}

impl RefusedAgents {
    pub(crate) fn new(members: watch::Receiver<Members>) -> RefusedAgents {
        RefusedAgents {
            members,
            streaming: watch::Sender::default(),
            uncertified: watch::Sender::default(),
        }
    }

    /// Records that a Consul agent tried to use streaming, which this server does not support.
    pub fn note_streaming(&self, address: IpAddr) {
        let Some(name) = self.agent_at(address) else {
            return;
        };
        self.streaming.send_modify(|agents| {
            if agents.len() < NAMES_MAX || agents.contains_key(&name) {
                agents.insert(name, Instant::now());
            }
        });
    }

    /// Records that this server refused an agent's certificate, or refused to sign its first one.
    pub fn note_uncertified(&self, address: IpAddr) {
        let needed_proof = Proof::Connected;
        self.refuse(address, needed_proof);
    }

    /// Adds an agent to the list of agents with certificate problems, because this server refused
    /// to renew its certificate. The problem counts as solved once a server signs a new certificate
    /// for the agent (`Proof::Signed`). A successful connection is not enough, because the old
    /// certificate works until it expires.
    pub fn note_unrenewed(&self, address: IpAddr) {
        let needed_proof = Proof::Signed;
        self.refuse(address, needed_proof);
    }

    /// Records that this server accepted an RPC connection from the Consul agent at `address`. This
    /// shows that the agent has a valid certificate, so it takes the agent off the list of agents
    /// with certificate problems if `note_uncertified` put it there.
    pub fn note_connected(&self, address: IpAddr) {
        self.uncertified
            .send_modify(|agents| agents.prove(address, Proof::Connected, Instant::now()));
    }

    /// Records that this server has signed a new TLS certificate for the Consul agent at `address`.
    /// This takes the agent off the list of agents with certificate problems.
    pub fn note_signed(&self, address: IpAddr) {
        self.uncertified
            .send_modify(|agents| agents.prove(address, Proof::Signed, Instant::now()));
    }

    /// Adds the Consul agent at `address` to this server's list of agents that lack a valid
    /// certificate. The list is published in a gossip tag.
    ///
    /// `needed_proof` says what the agent must do to get off the list: connect successfully, or
    /// obtain a newly signed certificate.
    fn refuse(&self, address: IpAddr, needed_proof: Proof) {
        if let Some(name) = self.agent_at(address) {
            self.uncertified
                .send_modify(|agents| agents.refuse(&name, address, needed_proof, Instant::now()));
        }
    }

    /// Returns the name of the Consul agent at `address`. Anybody can connect to the server port,
    /// so peers that are not Consul agents in the pool are ignored.
    fn agent_at(&self, address: IpAddr) -> Option<String> {
        let members = self.members.borrow();
        members
            .values()
            .find(|member| member.address.ip().to_canonical() == address && is_consul(member))
            .map(|agent| agent.name.to_string())
    }
}

/// Keeps up to date the gossip tags in which this server lists the Consul agents whose requests it
/// has refused. Runs until gossip shuts down.
pub(crate) async fn publish(pool: &LanPool) -> Result<((), ()), Stopped> {
    tokio::try_join!(publish_streaming(pool), publish_certificates(pool))
}

async fn publish_streaming(pool: &LanPool) -> Result<(), Stopped> {
    let refusals = &pool.refused.streaming;
    loop {
        let is_closed = refusals
            .subscribe()
            .wait_for(|agents| !agents.is_empty())
            .await
            .is_err();
        if is_closed {
            return Ok(());
        }
        refusals.send_modify(|agents| {
            agents.retain(|_, tried_at| tried_at.elapsed() < AGENT_SHOWN_FOR)
        });
        let names: Vec<_> = refusals.borrow().keys().cloned().collect();
        pool.set_tags([(STREAMING_AGENT, tag_value(&names).as_deref())])
            .await?;
        sleep(PUBLISH_INTERVAL).await;
    }
}

async fn publish_certificates(pool: &LanPool) -> Result<(), Stopped> {
    let refusals = &pool.refused.uncertified;
    loop {
        let is_closed = refusals
            .subscribe()
            .wait_for(|agents| !agents.is_empty())
            .await
            .is_err();
        if is_closed {
            return Ok(());
        }
        let mut tags = CertificateTags::default();
        refusals.send_modify(|agents| {
            tags = agents.update(&pool.members.borrow(), &pool.name, Instant::now());
        });
        pool.set_tags([
            (UNCERTIFIED_AGENT, tag_value(&tags.uncertified).as_deref()),
            // The agents whose certificate works again, so that other servers stop listing them.
            (CERTIFIED_AGENT, tag_value(&tags.certified).as_deref()),
        ])
        .await?;
        sleep(PUBLISH_INTERVAL).await;
    }
}

/// Joins the lines of a gossip tag. Returns `None`, which removes the tag, if there are none.
fn tag_value(lines: &[String]) -> Option<String> {
    (!lines.is_empty()).then(|| lines.join("\n"))
}
