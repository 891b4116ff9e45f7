//! The load balancers of an agent or of `tribune lb`. Each follows the catalog by the agent's API,
//! and serves on threads of its own.
//! Invariants: a reload keeps each port open that the new configuration has too, whichever balancer
//! gets it. A balancer that ends completes its requests.

mod in_process;
mod observers;
pub(crate) mod plain;
pub(crate) mod ports;
pub mod status;

use std::net::{SocketAddr, TcpListener};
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
pub use tribune_front_door::Place;
use tribune_front_door::{AgentApi, FrontDoor};
use tribune_http_api::ApiHandle;
use tribune_http_api::api::balancers::{Observer, Observers};
use tribune_ordering::Order as _;

use self::in_process::InProcess;
use self::observers::{FrontDoorObserver, PlainObserver};
use self::plain::Plain;
pub use self::ports::listen;

/// The running load balancers.
pub struct LoadBalancers {
    api: Arc<dyn AgentApi>,
    observers: Observers,
    running: Vec<Running>,
    /// Earlier balancers that are still completing requests.
    ending: Vec<JoinHandle<()>>,
}

/// The program that runs the balancers.
#[derive(Clone, Copy)]
pub enum Owner<'a> {
    Agent(&'a RuntimeConfig),
    Command {
        balancers: &'a [BalancerConfig],
        place: &'a Place,
    },
}

/// The balancers of a configuration, which are not in use yet.
pub struct Prepared(Vec<Next>);

struct Running {
    setup: Setup,
    balancer: Balancer,
}

struct Setup {
    config: BalancerConfig,
    place: Place,
    /// One for each address of the configuration.
    sockets: Vec<TcpListener>,
}

enum Balancer {
    Plain(Plain),
    FrontDoor(Box<FrontDoor>),
}

struct Next {
    setup: Setup,
    /// The position of the running balancer that it continues.
    earlier: Option<usize>,
    /// None if nothing has changed.
    ready: Option<Ready>,
}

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

    /// Opens the new ports, and reads the files of the load balancers. A port that is in use may
    /// become free within `time_max`.
    ///
    /// # Errors
    /// If a port is in use, or a file cannot be used.
    pub async fn prepare(&self, owner: Owner<'_>, time_max: Duration) -> Result<Prepared, Failure> {
        let mut configs = owner.balancers();
        // The agent's entrance gets its port only if no other balancer wants it.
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
        let place = owner.place();
        let addresses = config.addresses();
        let earlier = self.running.iter().enumerate().find(|(position, running)| {
            running.is_continued_by(&config)
                && others.iter().all(|other| other.earlier != Some(*position))
        });
        let ready = match &config {
            _ if earlier.is_some_and(|(_, running)| running.is_current(&config, &place)) => None,
            BalancerConfig::Plain(settings) => {
                let ready = plain::Ready::new(settings, place.instance.clone(), self.api.clone())?;
                Some(Ready::Plain(Box::new(ready)))
            }
            BalancerConfig::FrontDoor(front_door) => {
                let running = earlier.and_then(|(_, running)| running.balancer.front_door());
                let ready =
                    tribune_front_door::Ready::new(front_door, &place, &self.api, running).await?;
                Some(Ready::FrontDoor(Box::new(ready)))
            }
        };
        let mut sockets = Vec::new();
        for address in addresses {
            let taken = others
                .iter()
                .flat_map(|other| &other.setup.sockets)
                .chain(&sockets);
            let taken: Vec<_> = taken
                .filter_map(|socket| socket.local_addr().ok())
                .collect();
            let open = self
                .running
                .iter()
                .flat_map(|running| running.setup.ports());
            let mut open = open.filter(|(configured, _)| *configured == address);
            let is_free = |socket: &TcpListener| {
                socket
                    .local_addr()
                    .is_ok_and(|bound| !taken.contains(&bound))
            };
            let kept = open
                .find(|(_, socket)| is_free(socket))
                .map(|(_, kept)| kept.try_clone());
            drop(open);
            sockets.push(match kept {
                Some(socket) => socket?,
                None => self.open(address, &config, owner, time_max).await?,
            });
        }
        let earlier = earlier.map(|(position, _)| position);
        Ok(Next {
            setup: Setup {
                config,
                place,
                sockets,
            },
            earlier,
            ready,
        })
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

    /// Ends the load balancers that the configuration no longer has, and uses the new ones.
    ///
    /// # Errors
    /// Names each balancer that does not run as configured, for example because the system has no
    /// thread left. The others run.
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
            self.running
                .extend(balancer.map(|balancer| Running { setup, balancer }));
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
                running
                    .take_replaced()
                    .into_iter()
                    .for_each(|proxy| self.end(proxy));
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

    /// The addresses that they listen on, each with the name of its service or its listener.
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
                // For `0.0.0.0`, the socket may have `::`.
                address.set_port(socket.local_addr().unwrap_or(address).port());
                all.push((name.clone(), address));
            }
        }
        all
    }

    /// Ends all, and waits until their requests are complete.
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
            self.ending
                .into_iter()
                .for_each(|ending| drop(ending.join()))
        };
        // It fails only if the runtime ends.
        let _ = spawn_blocking(wait).await;
    }

    /// Completes the requests of a balancer on a thread of its own, since that may take long.
    fn end(&mut self, balancer: impl Send + 'static) {
        // Without a thread, the end of the requests keeps the caller waiting.
        self.ending
            .extend(spawn_thread("balancer end", move || drop(balancer)).ok());
    }
}

impl Owner<'_> {
    fn balancers(self) -> Vec<BalancerConfig> {
        match self {
            Owner::Agent(config) => config.balancers(),
            Owner::Command { balancers, .. } => balancers.to_vec(),
        }
    }

    fn place(self) -> Place {
        let RuntimeConfig {
            node, role, dev, ..
        } = match self {
            Owner::Agent(config) => config,
            Owner::Command { place, .. } => return place.clone(),
        };
        let region = node.region.clone();
        let zone = node.zone.clone();
        let instance = Instance {
            node: node.name.clone(),
            region,
            zone,
            ..Instance::default()
        };
        let data_dir = role.data_dir.clone().filter(|_| !dev);
        Place {
            instance,
            datacenter: node.datacenter.clone(),
            data_dir,
        }
    }
}

impl Running {
    /// True if it is of the same kind, and has one of the addresses.
    fn is_continued_by(&self, config: &BalancerConfig) -> bool {
        let own = &self.setup.config;
        let addresses = config.addresses();
        std::mem::discriminant(own) == std::mem::discriminant(config)
            && own
                .addresses()
                .iter()
                .any(|address| addresses.contains(address))
    }

    /// A front door never is: each reload reads its files and opens its log again.
    fn is_current(&self, config: &BalancerConfig, place: &Place) -> bool {
        let Balancer::Plain(plain) = &self.balancer else {
            return false;
        };
        (&self.setup.config, &self.setup.place) == (config, place)
            && plain.has_current_files(config.balancer())
    }
}

impl Setup {
    /// What an error calls the balancer.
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
        // Without a service it sends no request, and without a socket it cannot start.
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
                place: Place::default(),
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
