//! The proxy of the mesh: a sidecar, an ingress gateway or a terminating gateway. It carries out a
//! plan with the load balancer, and adds mutual TLS and intentions. See ADR 30.
//!
//! Invariant: a connection needs nothing but what the proxy already has. It asks nobody.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod access_log;
mod backends;
mod headers;
mod hygiene;
mod listener;
mod monitor;
mod routing;
mod session;
pub mod stream;
pub mod tls;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tribune_balancer::proxy::{Proxy, Rules};
use tribune_base::task::{Task, boxed, spawn_blocking};
use tribune_mesh::plan::{Plan, Report, Update};

use self::access_log::AccessLog;
use self::backends::Backends;
use self::listener::{Listener, Sites};
use self::monitor::Monitor;
use self::tls::Identity;

/// How often the proxy retries a port, and looks for something to report.
const TICK: Duration = Duration::from_secs(1);
/// Reports that wait for the agent: one for each service of a large gateway. Others are dropped.
const REPORTS_MAX: usize = 1024;

pub struct Options {
    /// The id of its registration, or the name of its service.
    pub id: String,
    /// For each listener.
    pub threads: usize,
    /// True within an agent, whose files are not for the writers of registrations.
    pub is_in_agent: bool,
}

/// Serves until `updates` ends, and then completes its requests. `report` reaches the agent.
pub fn run(
    options: Options,
    mut updates: mpsc::Receiver<Update>,
    report: Box<dyn Fn(Report) -> Task + Send>,
) -> Task {
    let (reports, mut waiting) = mpsc::channel(REPORTS_MAX);
    let reporting = boxed(async move {
        while let Some(next) = waiting.recv().await {
            let sent = report(next);
            sent.await;
        }
    });
    let monitor = Arc::new(Monitor::new(&options.id));
    let (plan, identities, backends, running, access_log) = Default::default();
    let mut sidecar =
        Sidecar { options, reports, monitor, plan, identities, backends, running, access_log };
    boxed(async move {
        let (mut ticks, mut reporting) = (interval(TICK), reporting);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                update = updates.recv() => match update {
                    Some(update) => sidecar.take(update),
                    None => break,
                },
                _ = ticks.tick() => sidecar.tick(),
                () = &mut reporting => break,
            }
        }
        for ending in Vec::from_iter(sidecar.running.into_iter().map(end)) {
            ending.await;
        }
    })
}

struct Sidecar {
    options: Options,
    reports: mpsc::Sender<Report>,
    monitor: Arc<Monitor>,
    plan: Plan,
    /// By service.
    identities: BTreeMap<String, Arc<Identity>>,
    backends: Backends,
    running: Vec<Running>,
    access_log: Option<Arc<AccessLog>>,
}

struct Running {
    address: String,
    listener: Arc<Listener>,
    /// None while the port cannot be opened.
    proxy: Option<Proxy>,
}

impl Sidecar {
    fn take(&mut self, update: Update) {
        let proxy = &self.options.id;
        match update {
            Update::Plan(plan) => {
                for why in plan.warnings.iter().filter(|it| !self.plan.warnings.contains(it)) {
                    tracing::warn!(proxy, why, "a part of the proxy's configuration is not in use");
                }
                if plan.access_log != self.plan.access_log {
                    self.access_log = AccessLog::open(&plan.access_log, self.options.is_in_agent);
                }
                self.identities.retain(|service, _| plan.identities.contains(service));
                self.plan = *plan;
                self.apply();
            }
            Update::Certificate(new) => {
                match Identity::renew(self.identities.get(&new.service), &new) {
                    Ok(Some(identity)) => {
                        self.identities.insert(new.service, identity);
                        self.apply();
                    }
                    Ok(None) => {}
                    Err(why) => {
                        tracing::error!(
                            proxy,
                            why,
                            "cannot load the new certificate, so the old one stays in use: restart \
                             the agent to get another"
                        )
                    }
                }
            }
            Update::Instances(instances) => self.backends.follow(instances),
            Update::Unavailable(source) => self.backends.give_up(source),
            Update::Problem(why) => {
                tracing::warn!(
                    proxy,
                    why,
                    "the agent cannot update the proxy, which keeps its last configuration"
                )
            }
        }
    }

    /// No port opens before the first certificate. Connections stay, unless they are now denied.
    fn apply(&mut self) {
        let own = self.identities.values().next();
        if own.is_none() && self.running.is_empty() {
            return;
        }
        let backends = self.backends.replace(&self.plan, own, &self.monitor);
        self.monitor.show(self.backends.all.clone(), self.identities.values().cloned().collect());
        let mut earlier = std::mem::take(&mut self.running);
        for planned in &self.plan.listeners {
            let sites = Sites::new(
                planned,
                &self.plan.http,
                &self.identities,
                &backends,
                self.access_log.clone(),
            );
            self.running.push(match earlier.iter().position(|it| it.address == planned.address) {
                Some(at) => {
                    let running = earlier.remove(at);
                    running.listener.sites.send_replace(sites.into());
                    running
                        .proxy
                        .iter()
                        .for_each(|proxy| proxy.change(rules(&self.plan, &running.listener)));
                    running
                }
                None => Running {
                    address: planned.address.clone(),
                    listener: Listener::new(sites, self.monitor.clone()),
                    proxy: None,
                },
            });
        }
        earlier.into_iter().for_each(|running| drop(tokio::spawn(end(running))));
        self.open_ports();
    }

    fn open_ports(&mut self) {
        for Running { address, listener, proxy } in
            self.running.iter_mut().filter(|it| it.proxy.is_none())
        {
            let start =
                |socket| Proxy::start(rules(&self.plan, listener), &socket, self.options.threads);
            match TcpListener::bind(&**address).and_then(start) {
                Ok(started) => {
                    *proxy = Some(started);
                    tracing::info!(
                        proxy = self.options.id,
                        address,
                        role = listener.purpose(),
                        "the proxy is listening"
                    );
                    let _ = self.reports.try_send(Report::Listening(self.options.id.clone()));
                }
                Err(error) => self.monitor.warn(
                    "cannot listen: the proxy will retry",
                    address,
                    &error.to_string(),
                ),
            }
        }
    }

    fn tick(&mut self) {
        self.open_ports();
        for report in self.monitor.tick() {
            let _ = self.reports.try_send(report);
        }
    }
}

fn rules(plan: &Plan, listener: &Arc<Listener>) -> Rules {
    Rules::of_router(listener.clone(), plan.limits, plan.trusted_proxies.clone())
}

/// Closes the port at once. The task ends with the last request.
fn end(running: Running) -> Task {
    running.proxy.iter().for_each(Proxy::stop_accepting);
    boxed(async { drop(spawn_blocking(move || drop(running)).await) })
}
