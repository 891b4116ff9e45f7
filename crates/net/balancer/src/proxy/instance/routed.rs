//! Finds the connections that may carry a request: those for the balancer's own rules, for a family
//! of a router's backends, or for one client alone.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use super::upstream::Upstreams;
use crate::proxy::router::{Addresses, Backend, Family};
use crate::proxy::rules::Rules;
use crate::proxy::services::now;

/// The rules in force, and this thread's connections for them.
pub struct Current {
    pub rules: Arc<Rules>,
    pub upstreams: Rc<Upstreams>,
}

/// The connections for each family of a router's backends, by the family's address in memory.
#[derive(Default)]
pub struct RoutedUpstreams(RefCell<BTreeMap<usize, Routed>>);

type Routed = (Weak<Family>, Rc<Current>);

/// One client's connections to the backends with a preamble. They end with the client's.
pub struct OwnUpstreams {
    addresses: Addresses,
    routed: RoutedUpstreams,
}

impl Current {
    pub fn new(rules: Arc<Rules>) -> Rc<Current> {
        let upstreams = Rc::new(Upstreams::new(rules.dialer()));
        Rc::new(Current { rules, upstreams })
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
    /// A backend with a preamble gets the client's own connections instead.
    pub fn of_backend(&self, backend: &Backend, own: &OwnUpstreams) -> Rc<Current> {
        let family = backend.family();
        let new = || {
            let upstreams = Rc::new(Upstreams::new(backend.dialer(own.addresses)));
            (
                Arc::downgrade(family),
                Rc::new(Current {
                    rules: backend.rules.clone(),
                    upstreams,
                }),
            )
        };
        let routed = if backend.preamble.is_some() {
            &own.routed
        } else {
            self
        };
        routed
            .0
            .borrow_mut()
            .entry(Arc::as_ptr(family).addr())
            .or_insert_with(new)
            .1
            .clone()
    }

    /// Closes the idle connections to instances that are gone, and forgets backends that are gone.
    pub fn close_unused(&self) {
        self.0.borrow_mut().retain(|_, (family, current)| {
            let family = family.upgrade();
            current.close_unused(family.as_deref());
            family.is_some()
        });
    }
}

impl OwnUpstreams {
    pub fn new(addresses: Addresses) -> OwnUpstreams {
        OwnUpstreams {
            addresses,
            routed: RoutedUpstreams::default(),
        }
    }

    pub fn close_unused(&self) {
        self.routed.close_unused();
    }
}
