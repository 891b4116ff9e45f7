//! Decides which open socket each listener gets in a reload.
//!
//! A listener can only reuse a socket that was configured with the same address. Several listeners
//! can have the same address if its port is 0, so the most similar listeners are paired first.
//!
//! Invariant: each socket goes to at most one listener.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use tribune_config::runtime::BalancerConfig;
use tribune_ordering::Order as _;

use super::lifecycle::{Description, is_same_kind};

/// Identifies a listener within a list of balancers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ListenerPosition {
    pub balancer: usize,
    /// The position of this listener among the listeners of its load balancer, counted from 0.
    pub listener: usize,
}

/// Pairs the listeners of the `new` balancers with those of the `running` ones. Among equally
/// similar listeners, the order of the configuration decides.
///
/// The result has a list for each new balancer. For each of that balancer's addresses, the list
/// names the running listener whose socket is reused, or has `None` if a port must be opened.
pub(super) fn assign<'a>(
    running: impl Iterator<Item = &'a BalancerConfig>,
    new: &[BalancerConfig],
) -> Vec<Vec<Option<ListenerPosition>>> {
    let old_listeners = listeners(running);
    let new_listeners = listeners(new.iter());
    let mut candidates = Vec::new();
    for new in &new_listeners {
        for old in &old_listeners {
            if new.address == old.address {
                candidates.push((Rank::of(new, old), new.position, old.position));
            }
        }
    }
    candidates.order();

    let mut reused = BTreeMap::new();
    let mut taken = BTreeSet::new();
    for (_, new, old) in candidates {
        if !reused.contains_key(&new) && !taken.contains(&old) {
            reused.insert(new, old);
            taken.insert(old);
        }
    }

    let mut by_balancer = Vec::new();
    for (balancer, config) in new.iter().enumerate() {
        let old_listeners = (0..config.addresses().len())
            .map(|listener| reused.remove(&ListenerPosition { balancer, listener }));
        by_balancer.push(old_listeners.collect());
    }
    by_balancer
}

struct Listener<'a> {
    position: ListenerPosition,
    config: &'a BalancerConfig,
    name: &'a str,
    address: SocketAddr,
}

fn listeners<'a>(configs: impl Iterator<Item = &'a BalancerConfig>) -> Vec<Listener<'a>> {
    let mut listeners = Vec::new();
    for (balancer, config) in configs.enumerate() {
        let names = Description::of(config).listener_names;
        for (listener, (name, address)) in names.into_iter().zip(config.addresses()).enumerate() {
            listeners.push(Listener {
                position: ListenerPosition { balancer, listener },
                config,
                name,
                address,
            });
        }
    }
    listeners
}

/// Rates a pair of a new listener and a running listener, whose socket the new one could reuse
/// after a configuration reload. If several listeners have the same configured address, the pair
/// with the lowest rank is chosen first. The fields are compared from the first to the last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// True if the new listener has a fixed port and belongs to an optional load balancer, one that
    /// the agent can run without. If a required balancer is configured with the same address, only
    /// one of the two can listen there. Ranking the optional one last lets the required one reuse
    /// the socket that is already open on that address.
    must_give_way: bool,
    has_other_kind: bool,
    has_other_name: bool,
    has_other_settings: bool,
}

impl Rank {
    fn of(new: &Listener<'_>, old: &Listener<'_>) -> Rank {
        Rank {
            must_give_way: new.config.balancer().is_optional && new.address.port() != 0,
            has_other_kind: !is_same_kind(new.config, old.config),
            has_other_name: new.name != old.name,
            has_other_settings: new.config != old.config,
        }
    }
}
