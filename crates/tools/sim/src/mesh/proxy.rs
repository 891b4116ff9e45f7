//! A sidecar: its registration at the agent, its token, and what its process has been sent.

use std::time::Duration;

use tribune_api::proxy::{ConnectProxy, Upstream};
use tribune_mesh_model::plan::{Plan, Role};
use tribune_mesh_model::stream::Update;
use tribune_mesh_model::{ProxyKind, Registration};
use tribune_mesh_rules::intention::Policy;

use super::servers::Token;

/// Each has a sidecar, and calls the next one.
pub const SERVICES: [&str; 3] = ["web", "api", "db"];

pub struct Proxy {
    pub service: &'static str,
    pub registration: Registration,
    pub is_registered: bool,
    pub registration_changed_at: Duration,
    pub token: Token,
    /// None while the token is valid.
    pub token_deleted_at: Option<Duration>,
    pub process: Process,
    /// Until then it cannot reach its agent.
    pub cut_until: Duration,
    /// Until then it takes no update, but still takes calls.
    pub stalled_until: Duration,
}

#[derive(Default)]
pub struct Process {
    pub started_at: Duration,
    /// True once it has had a stream.
    pub is_running: bool,
    pub plan: Option<Plan>,
    pub certificate_end_s: u64,
    /// What waits for the end of a stall.
    pub unread: Vec<Update>,
}

impl Proxy {
    pub fn new(place: usize, token: Token) -> Proxy {
        let service = SERVICES[place];
        let upstream = Upstream {
            destination_name: SERVICES[(place + 1) % SERVICES.len()].to_owned(),
            local_bind_port: 9000,
            ..Upstream::default()
        };
        let registration = Registration {
            id: format!("{service}-sidecar-proxy"),
            kind: ProxyKind::Sidecar,
            service: service.to_owned(),
            address: String::new(),
            port: 21000 + u16::try_from(place).unwrap_or_default(),
            proxy: ConnectProxy {
                destination_service_name: service.to_owned(),
                local_service_port: 8080,
                upstreams: Some(vec![upstream]),
                ..ConnectProxy::default()
            },
            exposed_checks: Vec::new(),
        };
        Proxy {
            service,
            registration,
            is_registered: true,
            registration_changed_at: Duration::ZERO,
            token,
            token_deleted_at: None,
            process: Process::default(),
            cut_until: Duration::ZERO,
            stalled_until: Duration::ZERO,
        }
    }
}

impl Process {
    /// Returns the version of the last plan among the updates.
    pub fn read_updates(&mut self) -> Option<u64> {
        let mut version = None;
        for update in std::mem::take(&mut self.unread) {
            match update {
                Update::Plan(plan) => {
                    version = Some(plan.version);
                    self.plan = Some(self.plan.take().unwrap_or_default().followed_by(*plan));
                }
                Update::Certificate(certificate) => {
                    self.certificate_end_s = certificate.chain.parse().unwrap_or_default();
                }
                Update::Unregistered => self
                    .plan
                    .iter_mut()
                    .for_each(|plan| plan.set_draining(true)),
                _ => {}
            }
        }
        version
    }

    pub fn has_certificate(&self, now: Duration) -> bool {
        now.as_secs() < self.certificate_end_s
    }

    /// True if it would serve a connection that the caller has opened earlier. Not every proxy
    /// closes that when its certificate expires.
    pub fn keeps_serving(&self, caller: &str) -> bool {
        let listeners = self.plan.iter().flat_map(|plan| &plan.listeners);
        let inbound = listeners.filter(|listener| listener.role == Role::Inbound);
        let mut sites = inbound.flat_map(|listener| &listener.sites);
        self.certificate_end_s > 0
            && sites.any(|site| {
                Policy::new(&site.intentions)
                    .of(caller)
                    .allows_connection(false)
            })
    }

    /// The datacenters of its upstream, in the order in which it tries them.
    pub fn failover_order(&self) -> Vec<&str> {
        let Some(plan) = &self.plan else {
            return Vec::new();
        };
        let upstreams = plan
            .listeners
            .iter()
            .filter(|listener| listener.role == Role::Upstream);
        let routes = upstreams
            .flat_map(|listener| &listener.sites)
            .flat_map(|site| &site.routes);
        let targets = routes
            .flat_map(|route| &route.splits)
            .flat_map(|split| plan.targets_of(split));
        targets
            .map(|target| target.source.datacenter.as_str())
            .collect()
    }

    pub fn accepts(&self, caller: &str, now: Duration) -> bool {
        let listeners = self.plan.iter().flat_map(|plan| &plan.listeners);
        let open =
            listeners.filter(|listener| listener.role == Role::Inbound && !listener.is_draining);
        let mut sites = open.flat_map(|listener| &listener.sites);
        self.has_certificate(now)
            && sites.any(|site| {
                Policy::new(&site.intentions)
                    .of(caller)
                    .allows_connection(false)
            })
    }
}
