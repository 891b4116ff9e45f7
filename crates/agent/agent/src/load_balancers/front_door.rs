//! Lets the agent start, reload and stop a *front door*, a load balancer with a table of routes, in
//! the same way as its other load balancers. This file implements the traits of `lifecycle` for the
//! types of the crate `tribune-front-door`.

use std::any::Any;
use std::net::TcpListener;
use std::sync::Arc;

use tribune_balancer::LoadBalancer;
use tribune_base::Failure;
use tribune_base::task::{BoxFuture, boxed};
use tribune_certificates::expiry::{FRONT_DOOR, warn_of_store};
use tribune_config::runtime::FrontDoorConfig;
use tribune_front_door::{AgentApi, FrontDoor, Location, Ready};
use tribune_http_api::api::balancers::Observer;

use super::draining::Draining;
use super::lifecycle::{Balancer, Description, PreparedSettings, RouteSource, Stopping, downcast};
use super::observers::FrontDoorObserver;

/// The settings of a front door (a load balancer with a route table), together with the contents of
/// the files that they name. They can start a new balancer or reload a running one.
struct PreparedFrontDoor {
    ready: Ready,
    api: Arc<dyn AgentApi>,
}

impl RouteSource for FrontDoorConfig {
    fn description(&self) -> Description<'_> {
        let listeners = self.settings.listeners.iter();
        Description {
            service: None,
            listener_names: listeners.map(|listener| listener.name.as_str()).collect(),
            written_address: None,
            has_route_table: true,
        }
    }

    fn prepare<'a>(
        &'a self,
        location: &'a Location,
        api: &'a Arc<dyn AgentApi>,
        earlier: Option<&'a dyn Balancer>,
    ) -> BoxFuture<'a, Result<Box<dyn PreparedSettings>, Failure>> {
        // On a reload, `earlier` is the load balancer that is already running. The new settings can
        // reuse its certificate for the service mesh. Only a `FrontDoor` (a load balancer with a
        // route table) can supply that certificate, so downcast to that type.
        let earlier: Option<&'a FrontDoor> =
            earlier.and_then(|balancer| (balancer as &dyn Any).downcast_ref());
        Box::pin(async move {
            let prepared: Box<dyn PreparedSettings> = Box::new(PreparedFrontDoor {
                ready: Ready::new(self, location, api, earlier).await?,
                api: api.clone(),
            });
            Ok(prepared)
        })
    }
}

impl PreparedSettings for PreparedFrontDoor {
    fn start(self: Box<Self>, sockets: &[TcpListener]) -> Result<Box<dyn Balancer>, Failure> {
        let mut front_door = FrontDoor::start(self.ready, self.api, sockets)?;
        front_door.watch_certificates(|store| warn_of_store(store, FRONT_DOOR));
        Ok(Box::new(front_door))
    }
}

impl Balancer for FrontDoor {
    /// Always true, because this kind of load balancer rereads its files and reopens its log on
    /// every reload.
    fn needs_reload(&self, _: &LoadBalancer) -> bool {
        true
    }

    fn change(
        &mut self,
        settings: Box<dyn PreparedSettings>,
        sockets: &[TcpListener],
        draining: &mut Draining,
    ) -> Result<(), Failure> {
        let prepared = downcast::<PreparedFrontDoor>(settings)?;
        let result = FrontDoor::change(self, prepared.ready, sockets);
        for proxy in self.take_replaced() {
            draining.add(proxy);
        }
        result
    }

    fn observer(&self) -> Box<dyn Observer> {
        Box::new(FrontDoorObserver(FrontDoor::observer(self)))
    }

    fn stop(mut self: Box<Self>) -> Stopping {
        let certificate_work = self.take_certificate_work();
        Stopping {
            release_locks: boxed(certificate_work.stop()),
            listeners: self,
        }
    }
}
