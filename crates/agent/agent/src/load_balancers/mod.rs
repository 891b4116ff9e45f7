//! The load balancers of an agent or of `tribune lb`. Each follows the catalog through the agent's
//! API, and serves requests on its own threads.
//! Invariants: a reload keeps a port open if the new configuration also has it, even for another
//! balancer. A balancer that is stopped first completes the requests in progress.

mod in_process;
mod observers;
pub(crate) mod plain;
pub(crate) mod ports;
pub mod status;

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tribune_balancer::Instance;
use tribune_base::Failure;
pub use tribune_base::listeners::{ENDING_TIME_MAX, ENDING_TIME_OPTIONAL};
use tribune_base::task::{spawn_blocking, spawn_thread};
use tribune_certificates::expiry::{FRONT_DOOR, warn_of_store};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::BalancerConfig;
pub use tribune_front_door::Location;
use tribune_front_door::{AgentApi, FrontDoor};
use tribune_http_api::ApiHandle;
use tribune_http_api::api::balancers::{Observer, Observers};
use tribune_ordering::Order as _;

use self::in_process::InProcess;
use self::observers::{FrontDoorObserver, PlainObserver};
use self::plain::Plain;
pub use self::ports::listen;
use crate::data_dir::persistent_path;

/// The running load balancers.
pub struct LoadBalancers {
    api: Arc<dyn AgentApi>,
    observers: Observers,
    running: Vec<Running>,
    /// The threads on which stopped balancers are completing their last requests.
    ending: Vec<JoinHandle<()>>,
}

/// The program that runs the balancers.
#[derive(Clone, Copy)]
pub enum Owner<'a> {
    Agent(&'a RuntimeConfig),
    Command {
        balancers: &'a [BalancerConfig],
        place: &'a Location,
    },
}

/// The balancers of a new configuration, with their ports open but not yet serving.
pub struct Prepared(Vec<Next>);

struct Running {
    setup: Setup,
    balancer: Balancer,
}

struct Setup {
    config: BalancerConfig,
    location: Location,
    /// One listening socket for each address in `config`, in the same order.
    sockets: Vec<TcpListener>,
}

enum Balancer {
    Plain(Plain),
    FrontDoor(Box<FrontDoor>),
}

/// A balancer that is prepared to run once the new configuration is applied.
struct Next {
    setup: Setup,
    /// The position in `LoadBalancers::running` of the balancer that this one continues, if any.
    earlier: Option<usize>,
    /// The new settings, or `None` if the running balancer stays unchanged.
    ready: Option<Ready>,
}

/// The settings of a balancer, with all files read, so that they can be applied.
enum Ready {
    Plain(Box<plain::Ready>),
    FrontDoor(Box<tribune_front_door::Ready>),
}

impl LoadBalancers {
    pub fn new(api: Arc<dyn AgentApi>, observers: Observers) -> LoadBalancers {
        LoadBalancers {
            api,
            observers,
            running: Vec::new(),
            ending: Vec::new(),
        }
    }

    pub fn of_agent(handle: Arc<ApiHandle>) -> LoadBalancers {
        let observers = handle.api().monitoring.load_balancers.clone();
        LoadBalancers::new(Arc::new(InProcess(handle)), observers)
    }

    /// Opens the new ports, and reads the files of the load balancers. If a port is in use, this
    /// waits up to `time_max` for it to become free.
    ///
    /// # Errors
    /// If a port is in use, or a file cannot be used.
    pub async fn prepare(&self, owner: Owner<'_>, time_max: Duration) -> Result<Prepared, Failure> {
        let mut configs = owner.balancers();
        // The optional balancer of `ports.load_balancer` comes last, so that it gets its port only
        // if no other balancer wants it.
        configs.order_by_key(|config| config.balancer().is_optional);
        let mut prepared = Vec::new();
        for config in configs {
            let is_optional = config.balancer().is_optional;
            let time_max = if is_optional {
                time_max.min(ENDING_TIME_OPTIONAL)
            } else {
                time_max
            };
            match self.prepare_one(config, owner, time_max, &prepared).await {
                Ok(next) => prepared.push(next),
                Err(error) if is_optional => tracing::warn!(
                    %error,
                    "this agent cannot serve load-balanced services: set ports.load_balancer to a \
                     free port, or to -1"
                ),
                Err(error) => return Err(error),
            }
        }
        Ok(Prepared(prepared))
    }

    async fn prepare_one(
        &self,
        config: BalancerConfig,
        owner: Owner<'_>,
        time_max: Duration,
        others: &[Next],
    ) -> Result<Next, Failure> {
        let location = owner.location();
        let addresses = config.addresses();
        let earlier = self.running.iter().enumerate().find(|(position, running)| {
            running.is_continued_by(&config)
                && others.iter().all(|other| other.earlier != Some(*position))
        });
        let ready = match &config {
            _ if earlier.is_some_and(|(_, running)| running.is_current(&config, &location)) => None,
            BalancerConfig::Plain(settings) => {
                let ready =
                    plain::Ready::new(settings, location.instance.clone(), self.api.clone())?;
                Some(Ready::Plain(Box::new(ready)))
            }
            BalancerConfig::FrontDoor(front_door) => {
                let running = earlier.and_then(|(_, running)| running.balancer.front_door());
                let ready =
                    tribune_front_door::Ready::new(front_door, &location, &self.api, running)
                        .await?;
                Some(Ready::FrontDoor(Box::new(ready)))
            }
        };

        let mut sockets = Vec::new();
        for address in addresses {
            let claimed = others
                .iter()
                .flat_map(|other| &other.setup.sockets)
                .chain(&sockets);
            let claimed: Vec<_> = claimed
                .filter_map(|socket| socket.local_addr().ok())
                .collect();
            let socket = match self.reusable_socket(address, &claimed) {
                Some(socket) => socket.try_clone()?,
                None => self.open(address, &config, owner, time_max).await?,
            };
            sockets.push(socket);
        }
        let earlier = earlier.map(|(position, _)| position);
        Ok(Next {
            setup: Setup {
                config,
                location,
                sockets,
            },
            earlier,
            ready,
        })
    }

    /// Finds the socket of a running balancer that was configured with `address`. Sockets whose
    /// bound address is in `claimed` are skipped, because the new configuration already uses them.
    fn reusable_socket(&self, address: SocketAddr, claimed: &[SocketAddr]) -> Option<&TcpListener> {
        for running in &self.running {
            for (configured, socket) in running.setup.ports() {
                if configured == address
                    && socket
                        .local_addr()
                        .is_ok_and(|bound| !claimed.contains(&bound))
                {
                    return Some(socket);
                }
            }
        }
        None
    }

    async fn open(
        &self,
        address: SocketAddr,
        config: &BalancerConfig,
        owner: Owner<'_>,
        time_max: Duration,
    ) -> Result<TcpListener, Failure> {
        let Owner::Agent(agent) = owner else {
            let shown = match config {
                BalancerConfig::Plain(settings) => settings.listen.clone(),
                BalancerConfig::FrontDoor(_) => address.to_string(),
            };
            let failed = |error| format!("cannot listen on {shown}: {error}").into();
            return listen(&address, time_max).await.map_err(failed);
        };
        let socket = ports::listen_in_agent(address, agent, time_max)
            .await
            .map_err(|error| {
                let own_addresses = self.addresses().into_iter().map(|(_, address)| address);
                ports::cannot_listen(address, &error, own_addresses)
            })?;
        let service = match config {
            BalancerConfig::Plain(settings) => Some(settings.service.as_str()),
            BalancerConfig::FrontDoor(_) => None,
        };
        tracing::info!(service, %address, "a load balancer is accepting requests");
        Ok(socket)
    }

    /// Starts or updates the prepared balancers, and stops those that are no longer configured.
    ///
    /// # Errors
    /// If a balancer does not run as configured, for example because no thread can be started. The
    /// error lists each such balancer, and the others run normally.
    pub fn replace(&mut self, prepared: Prepared) -> Result<(), Failure> {
        let mut earlier_ones: Vec<_> = self.running.drain(..).map(Some).collect();
        let mut failures = Vec::new();
        for Next {
            setup,
            earlier,
            ready,
        } in prepared.0
        {
            let earlier = earlier.and_then(|position| earlier_ones.get_mut(position)?.take());
            let mut balancer = earlier.map(|running| running.balancer);
            if let Some(ready) = ready
                && let Err(error) = self.apply(ready, &mut balancer, &setup.sockets)
            {
                failures.push(format!("{}: {error}", setup.name()));
            }
            if let Some(balancer) = balancer {
                self.running.push(Running { setup, balancer });
            }
        }

        self.observers.replace(self.running_observers());
        self.ending.retain(|ending| !ending.is_finished());
        for Running { mut balancer, .. } in earlier_ones.into_iter().flatten() {
            if let Balancer::FrontDoor(front_door) = &mut balancer {
                drop(front_door.take_certificate_work());
            }
            self.end(balancer);
        }
        if failures.is_empty() {
            Ok(())
        } else {
            Err(failures.join("; ").into())
        }
    }

    /// An observer for each running balancer. The plain ones come first.
    fn running_observers(&self) -> Vec<Box<dyn Observer>> {
        let mut plain: Vec<Box<dyn Observer>> = Vec::new();
        let mut front_doors: Vec<Box<dyn Observer>> = Vec::new();
        for running in &self.running {
            match &running.balancer {
                Balancer::Plain(balancer) => {
                    plain.push(Box::new(PlainObserver(balancer.observer())));
                }
                Balancer::FrontDoor(front_door) => {
                    front_doors.push(Box::new(FrontDoorObserver(front_door.observer())));
                }
            }
        }
        plain.into_iter().chain(front_doors).collect()
    }

    /// Changes a running balancer, or starts one.
    fn apply(
        &mut self,
        ready: Ready,
        balancer: &mut Option<Balancer>,
        sockets: &[TcpListener],
    ) -> Result<(), Failure> {
        match (ready, balancer) {
            (Ready::Plain(ready), Some(Balancer::Plain(running))) => running.change(*ready),
            (Ready::Plain(ready), balancer) => {
                let socket = sockets.first().ok_or("a load balancer has no address")?;
                *balancer = Some(Balancer::Plain(Plain::start(*ready, socket)?));
            }
            (Ready::FrontDoor(ready), Some(Balancer::FrontDoor(running))) => {
                let changed = running.change(*ready, sockets);
                for proxy in running.take_replaced() {
                    self.end(proxy);
                }
                changed?;
            }
            (Ready::FrontDoor(ready), balancer) => {
                let mut front_door = FrontDoor::start(*ready, self.api.clone(), sockets)?;
                front_door.watch_certificates(|store| warn_of_store(store, FRONT_DOOR));
                *balancer = Some(Balancer::FrontDoor(Box::new(front_door)));
            }
        }
        Ok(())
    }

    /// Returns each address that a balancer listens on, with the name of its service or listener.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        let mut all = Vec::new();
        for Running { setup, .. } in &self.running {
            let names = match &setup.config {
                BalancerConfig::Plain(settings) => vec![&settings.service],
                BalancerConfig::FrontDoor(front_door) => front_door
                    .settings
                    .listeners
                    .iter()
                    .map(|listener| &listener.name)
                    .collect(),
            };
            for (name, (mut address, socket)) in names.into_iter().zip(setup.ports()) {
                // Take only the port from the socket: for a configured `0.0.0.0`, the socket may
                // be bound to `::`.
                address.set_port(socket.local_addr().unwrap_or(address).port());
                all.push((name.clone(), address));
            }
        }
        all
    }

    /// Stops all balancers, and waits until their requests are complete.
    pub async fn stop(mut self) {
        let mut work = Vec::new();
        for Running { mut balancer, .. } in std::mem::take(&mut self.running) {
            if let Balancer::FrontDoor(front_door) = &mut balancer {
                work.push(front_door.take_certificate_work().stop());
            }
            self.end(balancer);
        }
        futures_util::future::join_all(work).await;
        let wait = move || {
            for thread in self.ending {
                let _ = thread.join();
            }
        };
        // The blocking task fails only if the runtime is shutting down.
        let _ = spawn_blocking(wait).await;
    }

    /// Drops a balancer on a separate thread, because the drop waits for its requests to complete.
    fn end(&mut self, balancer: impl Send + 'static) {
        // If no thread can be started, the balancer is dropped here, and the caller has to wait.
        if let Ok(thread) = spawn_thread("balancer end", move || drop(balancer)) {
            self.ending.push(thread);
        }
    }
}

impl Owner<'_> {
    fn balancers(self) -> Vec<BalancerConfig> {
        match self {
            Owner::Agent(config) => config.balancers(),
            Owner::Command { balancers, .. } => balancers.to_vec(),
        }
    }

    fn location(self) -> Location {
        let config = match self {
            Owner::Agent(config) => config,
            Owner::Command { place, .. } => return place.clone(),
        };
        let node = &config.node;
        let instance = Instance {
            node: node.name.clone(),
            region: node.region.clone(),
            zone: node.zone.clone(),
            ..Instance::default()
        };
        let data_dir = persistent_path(config).map(Path::to_owned);
        Location {
            instance,
            datacenter: node.datacenter.clone(),
            data_dir,
        }
    }
}

impl Running {
    /// Whether `config` describes this balancer after a reload: it is of the same kind, and shares
    /// at least one address.
    fn is_continued_by(&self, config: &BalancerConfig) -> bool {
        let current = &self.setup.config;
        if std::mem::discriminant(current) != std::mem::discriminant(config) {
            return false;
        }
        let addresses = config.addresses();
        current
            .addresses()
            .iter()
            .any(|address| addresses.contains(address))
    }

    /// Whether this balancer already runs with these settings. That is never true for a front door,
    /// which rereads its files and reopens its log on every reload.
    fn is_current(&self, config: &BalancerConfig, location: &Location) -> bool {
        let Balancer::Plain(plain) = &self.balancer else {
            return false;
        };
        self.setup.config == *config
            && self.setup.location == *location
            && plain.has_current_files(config.balancer())
    }
}

impl Setup {
    /// Describes the balancer by its addresses, for error messages.
    fn name(&self) -> String {
        let addresses: Vec<_> = self
            .config
            .addresses()
            .iter()
            .map(ToString::to_string)
            .collect();
        format!("the load balancer at {}", addresses.join(" and "))
    }

    /// Each address of the configuration with its socket.
    fn ports(&self) -> impl Iterator<Item = (SocketAddr, &TcpListener)> {
        self.config.addresses().into_iter().zip(&self.sockets)
    }
}

impl Balancer {
    fn front_door(&self) -> Option<&FrontDoor> {
        match self {
            Balancer::Plain(_) => None,
            Balancer::FrontDoor(front_door) => Some(front_door),
        }
    }
}

#[cfg(test)]
mod tests {
    use tribune_balancer::LoadBalancer;
    use tribune_front_door::RemoteAgent;

    use super::*;

    #[tokio::test]
    async fn the_error_names_each_balancer_that_does_not_start() {
        let client = tribune_client::Client::new(tribune_client::Config::default()).unwrap();
        let api: Arc<dyn AgentApi> = Arc::new(RemoteAgent::new(client));
        // A balancer without a service sends no request, and one without a socket cannot start.
        let next = |listen: &str| {
            let settings = LoadBalancer {
                listen: listen.to_owned(),
                ..LoadBalancer::default()
            };
            let ready = plain::Ready::new(&settings, Instance::default(), api.clone()).unwrap();
            let config = BalancerConfig::Plain(LoadBalancer {
                service: "web".into(),
                ..settings
            });
            let setup = Setup {
                config,
                location: Location::default(),
                sockets: Vec::new(),
            };
            Next {
                setup,
                earlier: None,
                ready: Some(Ready::Plain(Box::new(ready))),
            }
        };
        let prepared = Prepared(vec![next("127.0.0.1:81"), next("127.0.0.1:82")]);
        let mut balancers = LoadBalancers::new(api, Observers::default());
        let error = balancers.replace(prepared).unwrap_err().to_string();
        assert!(
            error.starts_with("the load balancer at 127.0.0.1:81: "),
            "{error}"
        );
        assert!(
            error.contains("; the load balancer at 127.0.0.1:82: "),
            "{error}"
        );
    }
}
