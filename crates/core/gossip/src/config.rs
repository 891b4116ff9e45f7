//! The settings of a pool.

use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;

use crate::keyring::Keyring;
use crate::tags::Tags;
use crate::wire::envelope::LABEL_BYTES_MAX;

/// How an agent takes part in a pool.
#[derive(Debug)]
pub struct PoolConfig {
    /// The name of this node, unique in the pool.
    pub name: String,
    /// Where other members reach this node, by UDP and TCP.
    pub address: SocketAddr,
    pub tags: Tags,
    /// Packets with another label are dropped, so that pools do not mix by accident. Usually this
    /// is [`DEFAULT_LABEL`]. It must be empty in a pool with agents of Consul or serf.
    pub label: String,
    pub keyring: Keyring,
    pub tag_rules: TagRules,
    pub allowed_networks: AllowedNetworks,
    pub timing: Timing,
}

/// Only nodes with addresses in these networks may be in the pool or send messages to this node.
#[derive(Clone, Debug, Default)]
pub struct AllowedNetworks {
    /// Any address is allowed if there are none.
    pub networks: Vec<IpNet>,
    /// The name of the setting that lists them, for messages.
    pub setting: &'static str,
}

/// What the tags of two pools must satisfy before a node of one may join the other. A node without
/// the tag satisfies a rule.
#[derive(Clone, Copy, Debug, Default)]
pub struct TagRules {
    /// All nodes have the same value, such as the name of the datacenter.
    pub same: Option<&'static str>,
    /// No two nodes have the same value, such as the id of a node.
    pub unique: Option<&'static str>,
}

/// Why a pool cannot be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("the node name '{0}' must have 1 to {NAME_BYTES_MAX} bytes")]
    Name(String),
    #[error("the label of the pool has {0} bytes, but the limit is {LABEL_BYTES_MAX}")]
    Label(usize),
    #[error("the address {0} cannot be reached by other nodes")]
    Address(SocketAddr),
}

/// Times and counts of the protocol. The defaults match memberlist's and serf's on a LAN, except
/// where a field says otherwise. They need not be the same on all members.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Each interval probes one other node. Default: 500 ms, of 1 s in memberlist. Together with
    /// `suspicion_mult` it decides how soon a failure is noticed: within 3 s in a small pool.
    pub probe_interval: Duration,
    /// After this time without an answer, other nodes probe it too. Default: 200 ms, of 500 ms, to
    /// leave them time before the interval ends.
    pub probe_timeout: Duration,
    pub indirect_probes: usize,
    /// News is sent to `gossip_nodes` others in each interval.
    pub gossip_interval: Duration,
    pub gossip_nodes: usize,
    /// For at least so long a failed node still gets news, so that it learns of its failure if it
    /// returns.
    pub gossip_to_the_dead: Duration,
    /// How often the whole state is exchanged with one other node. Longer above 32 nodes.
    pub push_pull_interval: Duration,
    /// A suspected node has this many probe intervals to answer, times the logarithm of the size of
    /// the pool to base 32, not 10. Default: 3, of 4. Another node must confirm the suspicion, or
    /// the node has `suspicion_max_mult` times as long.
    pub suspicion_mult: u32,
    pub suspicion_max_mult: u32,
    /// News is sent this many times, times the logarithm to base 10 of the size of the pool.
    pub retransmit_mult: u32,
    /// A node that seems to be overloaded itself probes at most this many times slower.
    pub awareness_max: u32,
    /// The limit of a TCP connection to another node.
    pub stream_timeout: Duration,
    /// How often a failed node is tried again. Default: 10 s, of 30 s, to notice sooner that a
    /// network works again.
    pub reconnect_interval: Duration,
    /// A failed member is listed for so long. Default: 72 h, as in Consul.
    pub reconnect_timeout: Duration,
    /// A member that has left is listed for so long.
    pub tombstone_timeout: Duration,
    /// A leaving node waits at most this long for each of its two messages to be sent.
    pub leave_timeout: Duration,
    /// Then it answers for this long, so that nobody takes it for failed.
    pub leave_propagate_delay: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(500),
            probe_timeout: Duration::from_millis(200),
            indirect_probes: 3,
            gossip_interval: Duration::from_millis(200),
            gossip_nodes: 3,
            gossip_to_the_dead: Duration::from_secs(30),
            push_pull_interval: Duration::from_secs(30),
            suspicion_mult: 3,
            suspicion_max_mult: 6,
            retransmit_mult: 4,
            awareness_max: 8,
            stream_timeout: Duration::from_secs(10),
            reconnect_interval: Duration::from_secs(10),
            reconnect_timeout: Duration::from_secs(72 * 3600),
            tombstone_timeout: Duration::from_secs(24 * 3600),
            leave_timeout: Duration::from_secs(5),
            leave_propagate_delay: Duration::from_secs(1),
        }
    }
}

impl PoolConfig {
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        check_names(&self.name, &self.label)?;
        if is_reachable(self.address) {
            Ok(())
        } else {
            Err(ConfigError::Address(self.address))
        }
    }
}

/// Checks the name of a node and the label of its pool.
///
/// # Errors
/// If one is too long, or the name is empty.
pub fn check_names(name: &str, label: &str) -> Result<(), ConfigError> {
    if !is_name(name) {
        return Err(ConfigError::Name(name.to_owned()));
    }
    if label.len() > LABEL_BYTES_MAX {
        Err(ConfigError::Label(label.len()))
    } else {
        Ok(())
    }
}

/// Whether other nodes can send to an address.
pub(crate) fn is_reachable(address: SocketAddr) -> bool {
    !address.ip().is_unspecified() && address.port() != 0
}

/// Whether a node can have this name. Like serf, this allows all characters.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// The label of pools that have only agents of Tribune.
pub const DEFAULT_LABEL: &str = "tribune";
/// The longest host name. With the tags and the address it fits into one packet.
const NAME_BYTES_MAX: usize = 255;
