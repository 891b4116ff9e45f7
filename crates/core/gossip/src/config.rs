//! The settings of a gossip pool: a group of nodes that probe each other to detect failures.

use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;

use crate::keyring::Keyring;
use crate::tags::Tags;
use crate::wire::envelope::LABEL_BYTES_MAX;

/// This node's name, address and settings in a gossip pool.
#[derive(Debug)]
pub struct PoolConfig {
    /// The name of this node, unique in the pool.
    pub name: String,
    /// The address at which other members reach this node, over both UDP and TCP.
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
    /// The allowed networks. If the list is empty, every address is allowed.
    pub networks: Vec<IpNet>,
    /// The name of the configuration key that lists the networks, for use in error messages.
    pub setting: &'static str,
}

/// Rules that keep a node from joining the wrong gossip pool. During a join, two nodes exchange
/// their member lists, and the join fails if the members' tags break one of these rules. A node
/// that lacks a tag always satisfies the rule for that tag.
#[derive(Clone, Copy, Debug, Default)]
pub struct TagRules {
    /// A tag that must have the same value on all nodes, such as the name of the datacenter.
    pub same: Option<&'static str>,
    /// A tag that must have a different value on every node, such as the node id.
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

/// The timeouts and counts of the gossip protocol. The defaults match those of memberlist and serf
/// for a LAN, except where a field says otherwise. Members of one pool may use different values.
#[derive(Clone, Debug)]
pub struct Timing {
    /// How often this node probes another node. Together with `suspicion_mult`, this decides how
    /// soon a failure is detected: within 3 s in a small pool. Default: 500 ms (memberlist: 1 s).
    pub probe_interval: Duration,
    /// How long a probe waits for an ack before it asks other nodes to probe the target too. It
    /// must leave those nodes time to answer before `probe_interval` ends. Default: 200 ms
    /// (memberlist: 500 ms).
    pub probe_timeout: Duration,
    /// How many other nodes are asked to probe a target that has not answered in time.
    pub indirect_probes: usize,
    /// How often queued broadcasts are sent, each time to `gossip_nodes` other nodes.
    pub gossip_interval: Duration,
    pub gossip_nodes: usize,
    /// The minimum time for which a failed node still receives gossip, so that it learns that it
    /// was declared dead if it comes back.
    pub gossip_to_the_dead: Duration,
    /// How often this node exchanges its whole state with one other node. The interval grows in
    /// pools of more than 32 nodes.
    pub push_pull_interval: Duration,
    /// How long a suspected node is given to refute the suspicion before it is declared dead, as a
    /// number of probe intervals. Default: 3 (memberlist: 4).
    ///
    /// In a pool of more than 32 nodes, this time is multiplied by the base-32 logarithm of the
    /// pool size (memberlist uses base 10). Until other nodes confirm the suspicion, it is also
    /// multiplied by `suspicion_max_mult`.
    pub suspicion_mult: u32,
    pub suspicion_max_mult: u32,
    /// A broadcast is sent this many times, multiplied by the base-10 logarithm of the pool size.
    pub retransmit_mult: u32,
    /// The largest factor by which a node slows its probes when it appears to be overloaded itself.
    pub awareness_max: u32,
    /// The time limit for one TCP exchange with another node.
    pub stream_timeout: Duration,
    /// How often this node tries to reconnect to a failed member. Default: 10 s (serf: 30 s), so
    /// that the end of a network outage is noticed sooner.
    pub reconnect_interval: Duration,
    /// How long a failed member stays in the member list. Default: 72 h, as in Consul.
    pub reconnect_timeout: Duration,
    /// How long a member that has left stays in the member list.
    pub tombstone_timeout: Duration,
    /// A leaving node first broadcasts that it intends to leave, and then that it has left. This is
    /// the longest time that it waits for each of the two broadcasts to be sent.
    pub leave_timeout: Duration,
    /// How long a node keeps answering probes after it has sent its leave messages, so that nodes
    /// which have not received them yet do not consider it failed.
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
/// Fails if the name or the label is too long, or if the name is empty.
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

/// Returns true if other nodes can send to `address`: it has a specific IP address and a port.
pub(crate) fn is_reachable(address: SocketAddr) -> bool {
    !address.ip().is_unspecified() && address.port() != 0
}

/// Returns true if `name` is a valid node name. As in serf, all characters are allowed.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// The label of pools that consist only of Tribune agents.
pub const DEFAULT_LABEL: &str = "tribune";
/// The maximum length of a node name, which is that of a host name. A name of this length still
/// fits into one packet together with the node's tags and address.
const NAME_BYTES_MAX: usize = 255;
