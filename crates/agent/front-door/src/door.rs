//! Starts, reloads and ends a front door.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tribune_acme::Store;
use tribune_balancer::Instance;
use tribune_balancer::proxy::Proxy;
use tribune_base::Failure;
use tribune_base::task::{boxed, spawn_blocking};
use tribune_cert_store::CertificateStore;
use tribune_config::runtime::FrontDoorConfig;
use tribune_edge::{Challenges, Config, Edge};
use tribune_routes::settings::{Listener, Settings};

use crate::agent_api::AgentApi;
use crate::certificates::{CertificateWork, SharedAcme};
use crate::health::Examiner;
use crate::identity::Identity;
use crate::observer::Observer;
use crate::tags::{Interest, Progress};
use crate::{backends, check, tags};

/// It serves until it is dropped, and then completes its requests, which may take long.
pub struct FrontDoor {
    ports: Vec<Port>,
    /// The listeners that a reload has removed or changed, until their requests end.
    replaced: Vec<Proxy>,
    edge: Edge,
    api: Arc<dyn AgentApi>,
    interest: watch::Sender<Interest>,
    progress: Arc<Progress>,
    identity: watch::Sender<Option<Arc<Identity>>>,
    acme: SharedAcme,
    ordered: Arc<Store>,
    data_dir: Option<PathBuf>,
    certificate_work: CertificateWork,
    followers: JoinSet<()>,
}

struct Port {
    listener: Listener,
    proxy: Proxy,
}

/// Where a balancer runs, as far as that is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The node with its region and zone.
    pub instance: Instance,
    pub datacenter: String,
    /// None for `tribune lb` and for a development agent.
    pub data_dir: Option<PathBuf>,
}

/// Settings that can be put in force: all files are read.
pub struct Ready {
    interest: Interest,
    config: Config,
    identity: Option<Arc<Identity>>,
    data_dir: Option<PathBuf>,
}

/// Answers the CA's HTTP-01 challenges.
struct OpenChallenges(Arc<Store>);

impl Ready {
    /// `earlier` is the front door that these settings are for, on a reload.
    ///
    /// # Errors
    /// If a file cannot be used.
    pub async fn new(
        config: &FrontDoorConfig,
        place: &Place,
        api: &Arc<dyn AgentApi>,
        earlier: Option<&FrontDoor>,
    ) -> Result<Ready, Failure> {
        let balancer = config.balancer.clone();
        let own_place = place.instance.clone();
        let mut settings = Settings::clone(&config.settings);
        let datacenter = balancer.datacenter.clone();
        settings
            .tags
            .datacenter
            .clone_from(if datacenter.is_empty() {
                &place.datacenter
            } else {
                &datacenter
            });
        let interest = Interest {
            settings: Arc::new(settings.clone()),
            datacenter,
        };
        let mut config =
            spawn_blocking(move || check::load(settings, balancer, own_place)).await??;
        let kept = earlier.and_then(|earlier| earlier.identity.borrow().clone());
        let identity = match &interest.settings.mesh_service {
            None => None,
            Some(name) if kept.as_ref().is_some_and(|kept| kept.service == *name) => kept,
            Some(name) => Some(Arc::new(Identity::start(name, api)?)),
        };
        if let Some(caller) = identity.as_ref().map(|identity| identity.caller.clone()) {
            config = config
                .with_mesh_lifetimes(caller.lifetimes())
                .with_mesh(Arc::new(move |service, datacenter| {
                    caller.tls(service, datacenter)
                }));
        }
        if let Some(identity) = identity.as_ref().map(Arc::downgrade) {
            config = config.with_mesh_refusal(move || identity.upgrade()?.refusal());
        }
        Ok(Ready {
            interest,
            config,
            identity,
            data_dir: place.data_dir.clone(),
        })
    }
}

impl FrontDoor {
    /// `sockets` has one for each listener of the settings.
    ///
    /// # Errors
    /// If the system has no thread left, or a file has changed since it was read.
    pub fn start(
        ready: Ready,
        api: Arc<dyn AgentApi>,
        sockets: &[TcpListener],
    ) -> Result<FrontDoor, Failure> {
        let edge = Edge::new(ready.config);
        let ordered = Store::attach(edge.certificates());
        let interest = watch::Sender::new(ready.interest);
        let identity = watch::Sender::new(ready.identity);
        let progress = Arc::<Progress>::default();
        let mut followers = JoinSet::new();
        followers.spawn(boxed(backends::follow_all(
            edge.clone(),
            api.clone(),
            identity.subscribe(),
        )));
        followers.spawn(boxed(tags::follow(
            edge.clone(),
            api.clone(),
            interest.subscribe(),
            progress.clone(),
        )));
        let mut door = FrontDoor {
            ports: Vec::new(),
            replaced: Vec::new(),
            edge,
            api,
            interest,
            progress,
            identity,
            acme: SharedAcme::default(),
            ordered,
            data_dir: ready.data_dir,
            certificate_work: CertificateWork::default(),
            followers,
        };
        // In this order, the first handshake already waits for its certificate.
        door.start_certificate_work()
            .and_then(|()| door.serve(sockets))
            .map(|()| door)
    }

    /// Follows other settings from the next request on.
    ///
    /// # Errors
    /// As [`FrontDoor::start`]. The rest of the settings apply.
    pub fn change(&mut self, ready: Ready, sockets: &[TcpListener]) -> Result<(), Failure> {
        let old = self.interest.borrow().settings.clone();
        let new = ready.interest.settings.clone();
        self.identity.send_replace(ready.identity);
        self.edge.change(ready.config);
        self.interest.send_if_modified(|interest| {
            let is_new = !interest.is_like(&ready.interest);
            *interest = ready.interest;
            is_new
        });
        // An order under way would be interrupted.
        let is_same = (&old.tls, &old.listeners) == (&new.tls, &new.listeners)
            && self.acme.is_current(new.tls.acme.is_some());
        let started = if is_same {
            Ok(())
        } else {
            self.start_certificate_work()
        };
        self.serve(sockets).and(started)
    }

    /// Runs a task on its certificates for as long as it serves, also across reloads.
    pub fn watch_certificates<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        watch: impl FnOnce(Arc<CertificateStore>) -> F,
    ) {
        self.followers
            .spawn(boxed(watch(self.edge.certificates().clone())));
    }

    /// The proxies that a reload has replaced. To drop one waits for its requests.
    pub fn take_replaced(&mut self) -> Vec<Proxy> {
        std::mem::take(&mut self.replaced)
    }

    /// Before the front door is dropped on a thread without a runtime.
    pub fn take_certificate_work(&mut self) -> CertificateWork {
        std::mem::take(&mut self.certificate_work)
    }

    pub fn observer(&self) -> Observer {
        let listener = |Port { listener, proxy }: &Port| {
            // For `0.0.0.0`, the socket may have `::`.
            (
                listener.name.clone(),
                SocketAddr::new(listener.address.ip(), proxy.address().port()),
            )
        };
        Observer {
            edge: self.edge.clone(),
            listeners: self.ports.iter().map(listener).collect(),
            examiner: self.examiner(),
            acme: self.acme.clone(),
        }
    }

    fn examiner(&self) -> Examiner {
        let edge = self.edge.clone();
        let progress = self.progress.clone();
        Examiner {
            edge,
            progress,
            identity: self.identity.subscribe(),
        }
    }

    /// Gives each listener of the settings a proxy. One that has changed gets a new one, since open
    /// connections were admitted by its old name and protocol.
    fn serve(&mut self, sockets: &[TcpListener]) -> Result<(), Failure> {
        let settings = self.interest.borrow().settings.clone();
        let challenges = |_| Arc::new(OpenChallenges(self.ordered.clone())) as Arc<dyn Challenges>;
        self.edge
            .set_challenges(settings.tls.acme.as_ref().map(challenges));
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let mut earlier = std::mem::take(&mut self.ports);
        let mut result = Ok(());
        for (listener, socket) in settings.listeners.iter().zip(sockets) {
            let rules = self.edge.rules(listener);
            let address = socket.local_addr().ok();
            let is_same =
                |port: &Port| port.listener == *listener && Some(port.proxy.address()) == address;
            if let Some(position) = earlier.iter().position(is_same) {
                let port = earlier.swap_remove(position);
                port.proxy.change(rules);
                self.ports.push(port);
                continue;
            }
            match Proxy::start(rules, socket, threads) {
                Ok(proxy) => self.ports.push(Port {
                    listener: listener.clone(),
                    proxy,
                }),
                Err(error) => result = Err(error.into()),
            }
        }
        self.replaced
            .extend(earlier.into_iter().map(|port| port.proxy));
        result
    }

    fn start_certificate_work(&mut self) -> Result<(), Failure> {
        drop(self.take_certificate_work());
        let settings = self.interest.borrow().settings.clone();
        let acme = (&self.acme, &self.ordered);
        let cluster = self.api.cluster();
        self.certificate_work = CertificateWork::start(
            &settings,
            &self.edge,
            acme,
            cluster,
            &self.progress,
            self.data_dir.as_deref(),
        )?;
        let reporter = self.examiner().start_reporter(self.api.cluster());
        self.certificate_work.routing_reporter = Some(reporter);
        Ok(())
    }
}

impl Drop for FrontDoor {
    /// All listeners share one `drain_timeout`. The followers end afterwards, since requests need
    /// their instances until the end.
    fn drop(&mut self) {
        let proxies = self
            .ports
            .drain(..)
            .map(|port| port.proxy)
            .chain(self.replaced.drain(..));
        std::thread::scope(|threads| {
            for proxy in proxies {
                // Without a thread, the proxy ends here.
                let _ = std::thread::Builder::new().spawn_scoped(threads, move || drop(proxy));
            }
        });
        self.edge.flush_logs();
    }
}

impl Challenges for OpenChallenges {
    fn http_01<'a>(&'a self, token: &'a str) -> tribune_base::task::BoxFuture<'a, Option<String>> {
        Box::pin(std::future::ready(self.0.http_answer(token)))
    }
}
