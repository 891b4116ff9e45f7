//! The other nodes of the pool, and the order in which they are probed. A random choice for each
//! probe could miss a failed node for a long time. So the probes go through a list of all nodes,
//! which is shuffled after each round. Every other probe may go to a node in doubt instead.
//!
//! Invariants: `order` has each name of `known` once, and `gone` the names of nodes that are gone.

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

#[derive(Debug, Default)]
pub(crate) struct Nodes {
    known: SortedMap<NodeName, Node>,
    /// When each of the nodes that have failed or left did so.
    gone: SortedMap<NodeName, Duration>,
    order: Vec<NodeName>,
    next_probe: usize,
    /// Nodes that are probed before the others.
    urgent: VecDeque<NodeName>,
    was_urgent: bool,
    next_gossip: usize,
}

/// What this node knows of another.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub description: Arc<NodeDescription>,
    /// The node raises it to contradict a claim about itself.
    pub incarnation: u32,
    /// [`Nodes::set_state`] changes it.
    pub state: State,
    pub suspicion: Option<Box<Suspicion>>,
    /// The last message of a node with the same name at another address, and its time. It counts
    /// once this node has failed.
    pub claim: Option<Box<(Duration, Vec<u8>)>>,
}

impl Node {
    pub fn is_gone(&self) -> bool {
        matches!(self.state, State::Dead | State::Left)
    }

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
        self.known.len()
    }

    pub fn get(&self, name: &str) -> Option<&Node> {
        self.known.get(name)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Node> {
        self.known.get_mut(name)
    }

    /// The number of nodes that are alive or suspected.
    pub fn present(&self) -> usize {
        self.known.len() - self.gone.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        self.known.iter()
    }

    /// All nodes in the order of probes, beginning with the next one: another one each time.
    pub fn in_order(&self) -> impl Iterator<Item = (&NodeName, &Node)> {
        let (probed, waiting) = self.order.split_at(self.next_probe.min(self.order.len()));
        let names = waiting.iter().chain(probed);
        names.filter_map(|name| self.known.get_key_value(name))
    }

    pub fn set_state(&mut self, name: &str, state: State, now: Duration) {
        let Some(node) = self.known.get_mut(name) else {
            return;
        };
        node.state = state;
        if node.is_gone() {
            self.gone.insert(node.description.name.clone(), now);
        } else {
            self.gone.remove(name);
        }
    }

    /// Records a node as alive. A new one is probed at a random place in the order.
    pub fn set_alive(&mut self, alive: &Alive<'_>, rng: &mut ChaCha12Rng) -> NodeName {
        let name = NodeName::from(alive.node);
        let tags = Tags::from_meta(alive.meta);
        let address = alive.address;
        let versions = alive.versions;
        let description = NodeDescription {
            name,
            address,
            tags,
            versions,
        };
        let incarnation = alive.incarnation;
        let state = State::Alive;
        if let Some(node) = self.known.get_mut(alive.node) {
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
        let place = below(rng, self.order.len() + 1);
        self.order.push(name.clone());
        let last = self.order.len() - 1;
        self.order.swap(place, last);
        let node = Node {
            description,
            incarnation,
            state,
            suspicion: None,
            claim: None,
        };
        self.known.insert(name.clone(), node);
        name
    }

    /// The next node to probe. Every other probe can be an urgent one, so that no claims of others
    /// keep this node from finding failures itself.
    pub fn next_to_probe(&mut self, rng: &mut ChaCha12Rng) -> Option<(NodeName, &Node)> {
        let urgent = if self.was_urgent {
            None
        } else {
            self.next_urgent()
        };
        self.was_urgent = urgent.is_some();
        let name = urgent.or_else(|| self.next_in_order(rng))?;
        self.known.get(&name).map(|node| (name, node))
    }

    fn next_urgent(&mut self) -> Option<NodeName> {
        while let Some(name) = self.urgent.pop_front() {
            if self.is_present(&name) {
                return Some(name);
            }
        }
        None
    }

    /// After each round the order is random again.
    fn next_in_order(&mut self, rng: &mut ChaCha12Rng) -> Option<NodeName> {
        for _ in 0..=2 * self.order.len() {
            let Some(name) = self.order.get(self.next_probe).cloned() else {
                self.next_probe = 0;
                for end in (1..self.order.len()).rev() {
                    self.order.swap(end, below(rng, end + 1));
                }
                continue;
            };
            self.next_probe += 1;
            if self.is_present(&name) {
                return Some(name);
            }
        }
        None
    }

    fn is_present(&self, name: &str) -> bool {
        self.known.get(name).is_some_and(|node| !node.is_gone())
    }

    /// Probes a node soon, unless many others wait for that.
    pub fn probe_soon(&mut self, name: &str) {
        let is_waiting = self.urgent.iter().any(|waiting| **waiting == *name);
        if !is_waiting && self.urgent.len() < URGENT_MAX {
            self.urgent.push_back(name.into());
        }
    }

    /// Forgets the nodes that ended before a time, and returns their names.
    pub fn forget_gone(&mut self, before: Duration) -> Vec<NodeName> {
        let forgotten = self.gone.remove_if(|_, ended_at| *ended_at < before);
        let forgotten: Vec<_> = forgotten.map(|(name, _)| name).collect();
        if !forgotten.is_empty() {
            forgotten
                .iter()
                .for_each(|name| drop(self.known.remove(name)));
            let is_known = |name: &NodeName| self.known.contains_key(name);
            let probed = self.order.iter().take(self.next_probe);
            self.next_probe = probed.filter(|name| is_known(name)).count();
            self.order.retain(is_known);
        }
        forgotten
    }

    /// The next nodes that get news. Taking turns reaches all nodes of a small pool for certain.
    pub fn next_for_gossip(
        &mut self,
        count: usize,
        is_wanted: impl Fn(&Node) -> bool,
    ) -> Vec<(NodeName, SocketAddr)> {
        let mut chosen = Vec::new();
        for _ in 0..self.order.len() {
            self.next_gossip = (self.next_gossip + 1) % self.order.len();
            let node = self
                .order
                .get(self.next_gossip)
                .and_then(|name| self.known.get(name));
            if let Some(Node { description, .. }) = node.filter(|node| is_wanted(node)) {
                chosen.push((description.name.clone(), description.address));
            }
            if chosen.len() == count {
                break;
            }
        }
        chosen
    }

    /// At most `count` different random nodes that satisfy a condition. Some may be missed if only
    /// few do.
    pub fn sample(
        &self,
        count: usize,
        rng: &mut ChaCha12Rng,
        is_wanted: impl Fn(&NodeName, &Node) -> bool,
    ) -> Vec<(NodeName, SocketAddr)> {
        let mut sample: Vec<(NodeName, SocketAddr)> = Vec::new();
        for _ in 0..3 * self.order.len() {
            if sample.len() == count {
                break;
            }
            let Some(name) = self.order.get(below(rng, self.order.len())) else {
                break;
            };
            let Some(node) = self.known.get(name) else {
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
    /// Takes over all nodes that another node knows, except this one itself.
    pub fn copy(&mut self, other: &Nodes, own_name: &str, rng: &mut ChaCha12Rng) {
        let known = other.known.iter().filter(|(name, _)| ***name != *own_name);
        self.known = known
            .map(|(name, node)| (name.clone(), node.clone()))
            .collect();
        // Room for a few new nodes. Otherwise the first of them would double the space.
        self.order = Vec::with_capacity(self.known.len() + 256);
        self.order.extend(self.known.keys().cloned());
        self.next_probe = self.order.len();
        self.next_gossip = below(rng, self.order.len());
    }
}

#[cfg(not(test))]
fn share(description: NodeDescription) -> Arc<NodeDescription> {
    Arc::new(description)
}

/// A random number from 0 to `end`, without `end`; 0 if that is 0.
pub(crate) fn below(rng: &mut ChaCha12Rng, end: usize) -> usize {
    let end = u64::try_from(end).unwrap_or(u64::MAX).max(1);
    usize::try_from(rng.next_u64() % end).unwrap_or_default()
}

/// The nodes of which a large pool may suspect several at once. The others wait for their turn.
const URGENT_MAX: usize = 64;
