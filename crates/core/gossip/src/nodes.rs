//! The other nodes of the pool, and the order in which they are probed. A random choice for each
//! probe could miss a failed node for a long time. So the probes go through a list of all nodes,
//! which is shuffled after each round. Every second probe may go to a suspected node instead.
//!
//! Invariants: `order` contains each name in `by_name` exactly once, and `gone` contains the names
//! of exactly those nodes that have failed or left.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::RngCore;
use tribune_sorted::SortedMap;

use crate::member::{NodeDescription, NodeName};
use crate::suspicion::Suspicion;
use crate::tags::Tags;
#[cfg(test)]
use crate::tests::share;
use crate::wire::message::Alive;
use crate::wire::stream::State;

/// The maximum number of suspected nodes that are queued to be probed out of turn. If the queue is
/// full, further suspects wait for their regular turn.
const URGENT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Nodes {
    by_name: SortedMap<NodeName, Node>,
    /// For each node that has failed or left, the time at which it did so.
    gone: SortedMap<NodeName, Duration>,
    /// The order in which the nodes are probed and gossiped to.
    order: Vec<NodeName>,
    /// The position in `order` of the node to probe next.
    next_probe: usize,
    /// The nodes that are probed out of turn, because their liveness is in question.
    urgent: VecDeque<NodeName>,
    /// True if the previous probe went to a suspected node from `urgent`. The next probe then takes
    /// its node from `order`, so that suspicions cannot keep the other nodes from being probed.
    was_urgent: bool,
    /// The position in `order` of the node that was last considered for gossip.
    gossip_position: usize,
}

/// What this node knows about another node.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub description: Arc<NodeDescription>,
    /// The node's incarnation number, which the node raises to refute a claim about itself.
    pub incarnation: u32,
    /// The node's liveness. Change it with [`Nodes::set_state`], which keeps `Nodes::gone` in sync.
    pub state: State,
    pub suspicion: Option<Box<Suspicion>>,
    /// The latest claim to this node's name from another address. The claim takes effect once the
    /// node at the known address has failed or left.
    pub name_claim: Option<Box<NameClaim>>,
}

/// An alive message that was set aside, because a live node at another address has the same name.
#[derive(Clone, Debug)]
pub(crate) struct NameClaim {
    pub received_at: Duration,
    /// The encoded alive message.
    pub message: Vec<u8>,
}

impl Node {
    pub fn is_gone(&self) -> bool {
        matches!(self.state, State::Dead | State::Left)
    }

    /// Builds the message that announces this node as alive.
    pub fn describe(&self) -> Alive<'_> {
        let NodeDescription {
            name,
            address,
            tags,
            versions,
        } = &*self.description;
        Alive {
            incarnation: self.incarnation,
            node: name,
            address: *address,
            meta: tags.meta(),
            versions: *versions,
        }
    }
}

impl Nodes {
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    pub fn get(&self, name: &str) -> Option<&Node> {
        self.by_name.get(name)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Node> {
        self.by_name.get_mut(name)
    }

    /// Returns the number of other nodes that are alive or suspected.
    pub fn present_count(&self) -> usize {
        self.by_name.len() - self.gone.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        self.by_name.iter()
    }

    /// Returns all nodes in probe order, starting with the node that is probed next. The starting
    /// point therefore changes over time.
    pub fn in_order(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        let (probed, waiting) = self.order.split_at(self.next_probe.min(self.order.len()));
        let names = waiting.iter().chain(probed);
        names.filter_map(|name| self.by_name.get_key_value(name))
    }

    pub fn set_state(&mut self, name: &str, state: State, now: Duration) {
        let Some(node) = self.by_name.get_mut(name) else {
            return;
        };
        node.state = state;
        if node.is_gone() {
            self.gone.insert(node.description.name.clone(), now);
        } else {
            self.gone.remove(name);
        }
    }

    /// Records a node as alive. A new node is inserted at a random position in the probe order.
    pub fn set_alive(&mut self, alive: &Alive<'_>, rng: &mut ChaCha12Rng) -> NodeName {
        let description = NodeDescription {
            name: NodeName::from(alive.node),
            address: alive.address,
            tags: Tags::from_meta(alive.meta),
            versions: alive.versions,
        };
        let incarnation = alive.incarnation;
        let state = State::Alive;
        if let Some(node) = self.by_name.get_mut(alive.node) {
            if *node.description != description {
                node.description = share(description);
            }
            node.incarnation = incarnation;
            node.state = state;
            node.suspicion = None;
            self.gone.remove(alive.node);
            return node.description.name.clone();
        }

        let description = share(description);
        let name = description.name.clone();
        let position = random_below(rng, self.order.len() + 1);
        self.order.push(name.clone());
        let last = self.order.len() - 1;
        self.order.swap(position, last);
        let node = Node {
            description,
            incarnation,
            state,
            suspicion: None,
            name_claim: None,
        };
        self.by_name.insert(name.clone(), node);
        name
    }

    /// Returns the next node to probe. Suspected nodes are probed out of turn, but never twice in a
    /// row. Otherwise, suspicions from other nodes could keep this node from probing the rest of
    /// the pool.
    pub fn next_to_probe(&mut self, rng: &mut ChaCha12Rng) -> Option<(NodeName, &Node)> {
        let urgent = if self.was_urgent {
            None
        } else {
            self.next_urgent()
        };
        self.was_urgent = urgent.is_some();
        let name = urgent.or_else(|| self.next_in_order(rng))?;
        self.by_name.get(&name).map(|node| (name, node))
    }

    fn next_urgent(&mut self) -> Option<NodeName> {
        while let Some(name) = self.urgent.pop_front() {
            if self.is_present(&name) {
                return Some(name);
            }
        }
        None
    }

    /// Returns the next node in the probe order that has not failed or left. The order is shuffled
    /// after each round.
    fn next_in_order(&mut self, rng: &mut ChaCha12Rng) -> Option<NodeName> {
        // In the worst case, the loop walks to the end of `order`, spends one iteration on
        // shuffling it, and then walks through all of it again.
        let attempts_max = 2 * self.order.len() + 1;
        for _ in 0..attempts_max {
            let Some(name) = self.order.get(self.next_probe).cloned() else {
                self.next_probe = 0;
                self.shuffle_order(rng);
                continue;
            };
            self.next_probe += 1;
            if self.is_present(&name) {
                return Some(name);
            }
        }
        None
    }

    /// Shuffles the probe order with the Fisher-Yates algorithm.
    fn shuffle_order(&mut self, rng: &mut ChaCha12Rng) {
        for end in (1..self.order.len()).rev() {
            self.order.swap(end, random_below(rng, end + 1));
        }
    }

    /// True if the node is alive or suspected.
    fn is_present(&self, name: &str) -> bool {
        self.by_name.get(name).is_some_and(|node| !node.is_gone())
    }

    /// Queues a node to be probed out of turn, unless the queue of urgent probes is full.
    pub fn probe_soon(&mut self, name: &str) {
        let is_waiting = self.urgent.iter().any(|waiting| **waiting == *name);
        if !is_waiting && self.urgent.len() < URGENT_MAX {
            self.urgent.push_back(name.into());
        }
    }

    /// Forgets the nodes that failed or left earlier than `before`, and returns their names.
    pub fn forget_gone(&mut self, before: Duration) -> Vec<NodeName> {
        let forgotten = self.gone.remove_if(|_, gone_at| *gone_at < before);
        let forgotten: Vec<_> = forgotten.map(|(name, _)| name).collect();
        if !forgotten.is_empty() {
            for name in &forgotten {
                self.by_name.remove(name);
            }
            let is_known = |name: &NodeName| self.by_name.contains_key(name);
            // Move `next_probe` back by the number of names that are removed before it.
            let probed = self.order.iter().take(self.next_probe);
            self.next_probe = probed.filter(|name| is_known(name)).count();
            self.order.retain(is_known);
        }
        forgotten
    }

    /// Returns the next `count` nodes to gossip to. The nodes take turns instead of being chosen at
    /// random, which guarantees that a broadcast reaches every node of a small pool.
    pub fn next_for_gossip(
        &mut self,
        count: usize,
        is_wanted: impl Fn(&Node) -> bool,
    ) -> Vec<(NodeName, SocketAddr)> {
        let mut chosen = Vec::new();
        for _ in 0..self.order.len() {
            self.gossip_position = (self.gossip_position + 1) % self.order.len();
            let node = self
                .order
                .get(self.gossip_position)
                .and_then(|name| self.by_name.get(name));
            if let Some(node) = node
                && is_wanted(node)
            {
                chosen.push((node.description.name.clone(), node.description.address));
            }
            if chosen.len() == count {
                break;
            }
        }
        chosen
    }

    /// Returns up to `count` distinct random nodes for which `is_wanted` is true. The number of
    /// draws is limited, so some matching nodes may be missed if only a few match.
    pub fn sample(
        &self,
        count: usize,
        rng: &mut ChaCha12Rng,
        is_wanted: impl Fn(&NodeName, &Node) -> bool,
    ) -> Vec<(NodeName, SocketAddr)> {
        let mut sample: Vec<(NodeName, SocketAddr)> = Vec::new();
        let draws_max = 3 * self.order.len();
        for _ in 0..draws_max {
            if sample.len() == count {
                break;
            }
            let Some(name) = self.order.get(random_below(rng, self.order.len())) else {
                break;
            };
            let Some(node) = self.by_name.get(name) else {
                continue;
            };
            if is_wanted(name, node) && sample.iter().all(|(other, _)| other != name) {
                sample.push((name.clone(), node.description.address));
            }
        }
        sample
    }
}

#[cfg(test)]
impl Nodes {
    /// Replaces the nodes in `self` with those in `other`, leaving out the node called `own_name`.
    pub fn copy(&mut self, other: &Nodes, own_name: &str, rng: &mut ChaCha12Rng) {
        let others = other
            .by_name
            .iter()
            .filter(|(name, _)| ***name != *own_name);
        self.by_name = others
            .map(|(name, node)| (name.clone(), node.clone()))
            .collect();
        // Reserve space for a few new nodes. Otherwise the first one would double the allocation.
        self.order = Vec::with_capacity(self.by_name.len() + 256);
        self.order.extend(self.by_name.keys().cloned());
        self.next_probe = self.order.len();
        self.gossip_position = random_below(rng, self.order.len());
    }
}

/// Wraps a description in an `Arc`. Tests replace this with a function that shares equal
/// descriptions between pools, to save memory.
#[cfg(not(test))]
fn share(description: NodeDescription) -> Arc<NodeDescription> {
    Arc::new(description)
}

/// Returns a random number in `0..end`, or 0 if `end` is 0.
pub(crate) fn random_below(rng: &mut ChaCha12Rng, end: usize) -> usize {
    let end = u64::try_from(end).unwrap_or(u64::MAX).max(1);
    usize::try_from(rng.next_u64() % end).unwrap_or_default()
}
