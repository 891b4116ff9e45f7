//! Starts and reloads a *front door*, a load balancer with a table of routes. The front door itself
//! is in the crate `tribune-front-door`.

use std::net::TcpListener;
use std::sync::Arc;

use tribune_base::Failure;
use tribune_certificates::expiry::{FRONT_DOOR, warn_of_store};
use tribune_config::runtime::FrontDoorConfig;
use tribune_front_door::{AgentApi, FrontDoor, Location, Ready};

use super::draining::Draining;

/// The settings of a front door (a load balancer with a route table), together with the contents of
/// the files that they name. They can start a new balancer or reload a running one.
pub(super) struct PreparedFrontDoor {
    ready: Ready,
    api: Arc<dyn AgentApi>,
}

impl PreparedFrontDoor {
    /// Reads the files that the load balancer's `config` names. On a reload, `earlier` is the load
    /// balancer that is already running, whose service mesh certificate the new settings can reuse.
    pub async fn new(
        config: &FrontDoorConfig,
        location: &Location,
        api: &Arc<dyn AgentApi>,
        earlier: Option<&FrontDoor>,
    ) -> Result<PreparedFrontDoor, Failure> {
        Ok(PreparedFrontDoor {
            ready: Ready::new(config, location, api, earlier).await?,
            api: api.clone(),
        })
    }

    pub fn start(self, sockets: &[TcpListener]) -> Result<FrontDoor, Failure> {
        let mut front_door = FrontDoor::start(self.ready, self.api, sockets)?;
        front_door.watch_certificates(|store| warn_of_store(store, FRONT_DOOR));
        Ok(front_door)
    }

    /// Applies these settings to `front_door`, a running load balancer with a route table. Any
    /// listener that gets replaced is moved to `draining`, where it completes its open requests.
    pub fn apply_to(
        self,
        front_door: &mut FrontDoor,
        sockets: &[TcpListener],
        draining: &mut Draining,
    ) -> Result<(), Failure> {
        let result = front_door.change(self.ready, sockets);
        for proxy in front_door.take_replaced() {
            draining.add(proxy);
        }
        result
    }
}
