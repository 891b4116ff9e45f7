//! Starts and reloads a *front door*, a load balancer with a table of routes. The front door itself
//! is in the crate `tribune-front-door`.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use tokio::sync::watch;
use tribune_base::Failure;
use tribune_certificates::expiry::{FRONT_DOOR, warn_of_store};
use tribune_config::runtime::FrontDoorConfig;
use tribune_front_door::{AgentApi, FrontDoor, Location, Ready};

use super::draining::Draining;
use super::health_port::{HealthPort, Readiness};

/// The settings of a front door (a load balancer with a route table), together with the contents of
/// the files that they name. They can start a new balancer or reload a running one.
pub(super) struct PreparedFrontDoor {
    ready: Ready,
    api: Arc<dyn AgentApi>,
    /// The socket of the health endpoint, if there is one, follows those of the listeners.
    listener_count: usize,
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
            listener_count: config.settings.listeners.len(),
        })
    }

    pub fn start(self, sockets: &[TcpListener]) -> Result<RunningFrontDoor, Failure> {
        let mut door = FrontDoor::start(self.ready, self.api, sockets)?;
        door.watch_certificates(|store| warn_of_store(store, FRONT_DOOR));
        let mut running = RunningFrontDoor {
            door,
            health_port: None,
            is_stopping: watch::Sender::new(false),
        };
        running.serve_health(sockets.get(self.listener_count))?;
        Ok(running)
    }

    /// Applies these settings to `running`, a load balancer with a route table. Any listener that
    /// gets replaced is moved to `draining`, where it completes its open requests.
    pub fn apply_to(
        self,
        running: &mut RunningFrontDoor,
        sockets: &[TcpListener],
        draining: &mut Draining,
    ) -> Result<(), Failure> {
        let result = running.door.change(self.ready, sockets);
        running.drain_replaced(draining);
        running.serve_health(sockets.get(self.listener_count))?;
        result
    }
}

/// A running front door, with its health endpoint.
pub(super) struct RunningFrontDoor {
    pub door: FrontDoor,
    health_port: Option<HealthPort>,
    is_stopping: watch::Sender<bool>,
}

impl RunningFrontDoor {
    /// Makes the health endpoint fail, and saves the routes for the next start.
    pub fn announce_stop(&self) {
        self.is_stopping.send_replace(true);
        self.door.stop_saving();
    }

    /// Moves the open connections to `draining`, and keeps accepting new ones.
    pub fn drain_open_connections(&mut self, sockets: &[TcpListener], draining: &mut Draining) {
        if let Err(error) = self.door.renew_proxies(sockets) {
            tracing::warn!(%error, "a stopping load balancer cannot accept further connections");
        }
        self.drain_replaced(draining);
    }

    fn drain_replaced(&mut self, draining: &mut Draining) {
        for proxy in self.door.take_replaced() {
            draining.add(proxy);
        }
    }

    /// Serves the health endpoint at `socket`, or closes it if there is none.
    fn serve_health(&mut self, socket: Option<&TcpListener>) -> io::Result<()> {
        let Some(socket) = socket else {
            self.health_port = None;
            return Ok(());
        };
        let health_port = self.health_port.as_ref();
        if !health_port.is_some_and(|port| port.serves(socket)) {
            let readiness = Readiness {
                has_routes: self.door.has_routes(),
                is_stopping: self.is_stopping.subscribe(),
            };
            self.health_port = Some(HealthPort::start(socket, readiness)?);
        }
        Ok(())
    }
}
