//! Finds the connection pools that may carry a request. From the inside out:
//! - `Upstreams` has one pool of connections for each instance.
//! - `RulesAndPools` pairs an `Upstreams` with the settings (`Rules`) that apply to it.
//! - `RoutedUpstreams` has one such pair for each `Family`, a group of backends that share their
//!   settings and connections. Each thread has one, which its clients share.
//! - `PrivateUpstreams` is one client's own `RoutedUpstreams`. It serves the backends that need a
//!   *preamble*: bytes at the start of a connection that identify the client, such as a PROXY
//!   protocol header.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use super::upstream::Upstreams;
use crate::proxy::router::{Addresses, Backend, Family};
use crate::proxy::rules::Rules;
use crate::proxy::services::now;

/// A balancer's settings and services (`rules`), together with this thread's pools of connections
/// to the instances of those services.
pub struct RulesAndPools {
    pub rules: Arc<Rules>,
    pub upstreams: Rc<Upstreams>,
}

/// The connection pools for each `Family`, which is a group of backends that share their settings
/// and connections. The key is the memory address of the `Family`.
#[derive(Default)]
pub struct RoutedUpstreams {
    by_family: RefCell<BTreeMap<usize, FamilyEntry>>,
}

struct FamilyEntry {
    /// The group of backends that uses these pools. The `Weak` shows whether the group still
    /// exists. It also keeps the group's memory address, which serves as a map key, from being
    /// reused.
    family: Weak<Family>,
    pools: Rc<RulesAndPools>,
}

/// One client's private connections to backends that send a preamble, such as a PROXY protocol
/// header. These connections close with the client's own connection.
pub struct PrivateUpstreams {
    addresses: Addresses,
    routed: RoutedUpstreams,
}

impl RulesAndPools {
    pub fn new(rules: Arc<Rules>) -> Rc<RulesAndPools> {
        let upstreams = Rc::new(Upstreams::new(rules.dialer()));
        Rc::new(RulesAndPools { rules, upstreams })
    }

    /// Forgets unused services, and closes the idle connections to instances that are gone.
    pub fn close_unused(&self, family: Option<&Family>) {
        self.rules.services.forget_unused(now());
        let addresses = self.rules.services.addresses();
        self.upstreams.retain(|address| {
            addresses.contains(address) || family.is_some_and(|family| family.has_address(address))
        });
    }
}

impl RoutedUpstreams {
    /// Returns the connection pools for a backend. Some backends start each connection with bytes
    /// that identify the client (`preamble`), such as a PROXY protocol header. Those connections
    /// cannot be shared, so they come from the client's `private` pools.
    pub fn of_backend(&self, backend: &Backend, private: &PrivateUpstreams) -> Rc<RulesAndPools> {
        let family = backend.family();
        let routed = if backend.preamble.is_some() {
            &private.routed
        } else {
            self
        };
        let mut by_family = routed.by_family.borrow_mut();
        let entry = by_family
            .entry(Arc::as_ptr(family).addr())
            .or_insert_with(|| {
                // These pools serve a group of backends with the same settings (`family`), so
                // `backend` can supply the settings.
                //
                // The dialer is given this client's addresses, although other clients may use the
                // pools too. That is safe: it needs the addresses only for a preamble, such as a
                // PROXY protocol header, and a backend with a preamble has separate pools for each
                // client.
                let upstreams = Rc::new(Upstreams::new(backend.dialer(private.addresses)));
                let rules = backend.rules.clone();
                FamilyEntry {
                    family: Arc::downgrade(family),
                    pools: Rc::new(RulesAndPools { rules, upstreams }),
                }
            });
        entry.pools.clone()
    }

    /// Closes the idle connections to instances that are gone, and forgets backends that are gone.
    pub fn close_unused(&self) {
        self.by_family.borrow_mut().retain(|_, entry| {
            let family = entry.family.upgrade();
            entry.pools.close_unused(family.as_deref());
            family.is_some()
        });
    }
}

impl PrivateUpstreams {
    pub fn new(addresses: Addresses) -> PrivateUpstreams {
        PrivateUpstreams {
            addresses,
            routed: RoutedUpstreams::default(),
        }
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    pub fn close_unused(&self) {
        self.routed.close_unused();
    }
}
