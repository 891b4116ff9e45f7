//! The sets of instances to which a router sends requests and connections.
//!
//! Invariant: a connection to an instance serves only one family, so it has the certificate that
//! its requests expect.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::ClientConfig;
use tokio::sync::mpsc;
use tribune_api::balancing::{BalancedInstance, BalancedService};

use super::Addresses;
use crate::proxy::instance::dialer::Dialer;
use crate::proxy::lifetime::LifetimeSource;
use crate::proxy::services::{Service, now};
use crate::proxy::tls::ServerNameSource;
use crate::proxy::{Instances, Rules, TlsConfigs};
use crate::{Instance, LoadBalancer, Selection};

/// One set of instances.
pub struct Backend {
    pub(in crate::proxy) rules: Arc<Rules>,
    pub(in crate::proxy) service: Arc<Service>,
    membership: Membership,
    pub instances: Instances,
    pub is_http2: bool,
    /// True to send the instance's own host name as `Host`, if it has one.
    pub rewrites_host: bool,
    /// True to send the instance's address and port as `Host`.
    pub sends_address_as_host: bool,
    /// Writes what each connection to an instance starts with, such as a header of the PROXY
    /// protocol. Such a connection then serves only that client.
    pub preamble: Option<fn(Addresses) -> Vec<u8>>,
    /// In place of `instance_server_name`, for a name that can change.
    pub server_name: Option<ServerNameSource>,
    /// Limits how long each connection with TLS is used.
    pub lifetimes: Option<LifetimeSource>,
}

/// Backends that reach their instances in the same way. They share settings and connections, so
/// each of them costs little. All must have the same `preamble`, `server_name` and `lifetimes`.
pub struct Family {
    rules: Arc<Rules>,
    /// How many instances of its backends have each address.
    addresses: Mutex<HashMap<String, u32>>,
}

/// Counts the addresses of a backend in its family, until this is dropped.
struct Membership {
    family: Arc<Family>,
    service: Arc<Service>,
}

impl Backend {
    /// A backend with a family of its own.
    ///
    /// # Errors
    /// If the settings name no service, or an invalid `instance_server_name`.
    pub fn new(settings: LoadBalancer, tls: Option<Arc<ClientConfig>>) -> io::Result<Backend> {
        let (family, mut followed) = Family::new(settings, tls, Instance::default())?;
        let Rules {
            services, settings, ..
        } = &*family.rules;
        let found = followed
            .try_recv()
            .ok()
            .zip(services.get(&settings.service));
        let (instances, service) =
            found.ok_or_else(|| io::Error::other("this is not the name of a service"))?;
        Ok(Backend::of(family, service, instances))
    }

    /// A backend in a family. It gets its instances by [`Backend::replace`].
    pub fn member(family: &Arc<Family>, service: &str) -> Backend {
        let service = family.rules.services.create(service);
        let instances = Instances::of(&service, false);
        Backend::of(family.clone(), service, instances)
    }

    fn of(family: Arc<Family>, service: Arc<Service>, instances: Instances) -> Backend {
        Backend {
            rules: family.rules.clone(),
            membership: Membership {
                family,
                service: service.clone(),
            },
            service,
            instances,
            is_http2: false,
            rewrites_host: false,
            sends_address_as_host: false,
            preamble: None,
            server_name: None,
            lifetimes: None,
        }
    }

    pub fn family(&self) -> &Arc<Family> {
        &self.membership.family
    }

    pub fn selection(&self) -> Arc<Selection> {
        self.service.selection.borrow().clone()
    }

    /// Uses other instances from the next request on.
    pub fn replace(&self, selection: Selection) {
        self.family().add_addresses(&selection);
        let earlier = self.service.selection.send_replace(Arc::new(selection));
        self.family().remove_addresses(&earlier);
    }

    /// How it connects to instances for a client.
    pub(in crate::proxy) fn dialer(&self, client: Addresses) -> Dialer {
        let mut dialer = self.rules.dialer();
        dialer.preamble = self.preamble.map(|write| write(client).into());
        if let Some(tls) = &mut dialer.tls {
            tls.name_source = self.server_name.clone();
            tls.lifetimes = self.lifetimes.clone();
        }
        dialer
    }

    /// For failover: 0 if it may have a working instance, 1 if it has doubtful ones, 2 if none.
    pub fn rank(&self) -> u8 {
        let selection = self.service.selection.borrow();
        let now = now();
        let works = !selection.is_away() && selection.targets().any(|it| !it.is_ejected(now));
        if works || !selection.is_known {
            0
        } else {
            1 + u8::from(selection.targets().next().is_none())
        }
    }

    pub fn status(&self) -> Vec<BalancedInstance> {
        self.service.selection.borrow().status(now())
    }
}

impl Family {
    /// With `service = "*"`, its member named `*` serves the service that a request's host names,
    /// and the receiver gets each such service, as in [`Rules::new`].
    ///
    /// # Errors
    /// If `instance_server_name` is not a name.
    pub fn new(
        settings: LoadBalancer,
        tls: Option<Arc<ClientConfig>>,
        own_place: Instance,
    ) -> io::Result<(Arc<Family>, mpsc::Receiver<Instances>)> {
        let tls = TlsConfigs {
            of_clients: None,
            of_instances: tls,
        };
        let (rules, followed) = Rules::new(settings, &tls, own_place)?;
        Ok((
            Arc::new(Family {
                rules: Arc::new(rules),
                addresses: Mutex::default(),
            }),
            followed,
        ))
    }

    /// Starts with the instances that another family knows of the services that requests name.
    pub fn inherit(&self, earlier: &Family) {
        self.rules.inherit(&earlier.rules);
    }

    /// The services that requests have named.
    pub fn named_services(&self, listen: SocketAddr) -> Vec<BalancedService> {
        self.rules.services.status(listen)
    }

    /// The instances that a request for this service would find. Like that request, it makes the
    /// family follow the service for a while. None until the catalog has been read.
    pub fn named_instances(&self, service: &str) -> Option<Vec<BalancedInstance>> {
        let selection = self.rules.services.get(service)?.selection.borrow().clone();
        selection.is_known.then(|| selection.status(now()))
    }

    pub(in crate::proxy) fn has_address(&self, address: &str) -> bool {
        self.addresses().contains_key(address)
    }

    fn add_addresses(&self, selection: &Selection) {
        let mut addresses = self.addresses();
        for target in selection.targets() {
            *addresses
                .entry(target.instance.address.clone())
                .or_default() += 1;
        }
    }

    fn remove_addresses(&self, selection: &Selection) {
        let mut addresses = self.addresses();
        for address in selection.targets().map(|target| &target.instance.address) {
            match addresses.get_mut(address) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(addresses.remove(address)),
            }
        }
    }

    fn addresses(&self) -> MutexGuard<'_, HashMap<String, u32>> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let last = self.service.selection.borrow().clone();
        self.family.remove_addresses(&last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_knows_an_address_as_long_as_any_of_its_backends_has_it() {
        let (family, _) = Family::new(LoadBalancer::default(), None, Instance::default()).unwrap();
        let set = |backend: &Backend, address: &str| {
            let instance = Instance {
                address: address.to_owned(),
                ..Instance::default()
            };
            backend.replace(backend.selection().update(vec![instance], now()));
        };
        let known = || ["a:1", "b:1"].map(|address| family.has_address(address));
        let [web, api] = ["web", "api"].map(|service| Backend::member(&family, service));
        set(&web, "a:1");
        set(&api, "a:1");
        set(&web, "b:1");
        assert_eq!(known(), [true, true]);
        drop(api);
        assert_eq!(known(), [false, true]);
    }
}
