//! What a proxy must do, in terms that belong to no particular proxy. An agent computes the plan,
//! and streams it to the proxy with certificates and instances.
//!
//! Invariant: a proxy refuses a plan with a field that it does not know, which may restrict access.
//! So it says which format it knows. The fields that only xDS needs are not in that stream.

mod build;
mod defaults;
mod direct;
mod gateways;
pub(crate) mod limits;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tribune_api::duration::GoDuration;
use tribune_api::duration::json::as_text;
use tribune_balancer::limits::{IpNet, Limits};
use tribune_state::Secret;

pub use self::build::{Inputs, build};
pub use self::defaults::{related_services, with_defaults};
pub use self::direct::{DirectName, direct};
use crate::intention::Rule;

/// An agent with nothing to say sends an empty line this often.
pub const HEARTBEAT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

/// The newest format of a plan. 2 has added `limits` and `trusted_proxies`.
pub const FORMAT: u32 = 2;

/// More retries would multiply the load on a service that is failing already.
pub const RETRIES_MAX: u64 = 10;

/// Among the statuses of a route's retries, this stands for a request that ends without a response.
pub const RETRY_ON_RESET: u64 = 1000;

/// One line of the stream from an agent to a proxy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Update {
    Plan(Box<Plan>),
    Certificate(Certificate),
    Instances(Instances),
    /// Why a part is missing or old. The proxy keeps what it has.
    Problem(String),
    /// These instances cannot be read now.
    Unavailable(Source),
}

impl Update {
    pub fn to_line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }

    /// # Errors
    /// If the line is not an update that this version knows.
    pub fn from_line(line: &[u8]) -> Result<Update, serde_json::Error> {
        serde_json::from_slice(line)
    }
}

/// What a proxy tells its agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Report {
    /// The proxy with this id has opened a port.
    Listening(String),
    /// The calls of a service since the last report, by source.
    Calls(String, Vec<(String, tribune_state::connect::Calls)>),
}

/// The certificate of a service, and what it trusts, in PEM form.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    pub service: String,
    pub chain: String,
    pub key: Secret<String>,
    pub trust_domain: String,
    pub roots: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Instances {
    pub source: Source,
    /// The name in their certificates.
    pub service: String,
    /// A response of `health/service`.
    pub rows: String,
    /// The nodes of earlier instances that have left the cluster.
    pub left: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub listeners: Vec<Listener>,
    pub targets: Vec<Target>,
    /// The services whose certificates the proxy shows.
    pub identities: Vec<String>,
    /// Further names in these certificates.
    pub host_names: Vec<String>,
    /// `stdout`, `stderr`, or the path of a file; empty for none.
    pub access_log: String,
    /// The field `HTTP` of the entry `mesh`.
    pub http: Value,
    pub warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "Limits::is_default")]
    pub limits: Limits,
    /// The clients of an ingress gateway whose `X-Forwarded-*` headers count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<IpNet>,
    /// The fields `Config` and `AccessLogs` of the proxy.
    #[serde(skip)]
    pub proxy: Value,
    #[serde(skip)]
    pub direct: Option<Direct>,
}

/// What a client without a sidecar gets instead of listeners.
#[derive(Clone, Debug, PartialEq)]
pub struct Direct {
    pub routes: Vec<Route>,
    /// The positions of the service's own instances, and then of those for failover.
    pub own_targets: Vec<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listener {
    pub address: String,
    pub role: Role,
    pub needs_tls13: bool,
    /// 0 for no limit.
    pub connections_max: u64,
    /// One, except at a terminating gateway.
    pub sites: Vec<Site>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Services call with mutual TLS, and intentions decide.
    #[default]
    Inbound,
    /// The application calls another service.
    Upstream,
    Ingress,
    TlsIngress,
    /// Anybody may call one path.
    ExposedPath,
    /// The same, only from this machine.
    ExposedCheck,
    Metrics,
}

/// What a listener serves.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    pub service: String,
    /// The start of the name that callers ask for by TLS.
    pub server_name: String,
    pub protocol: String,
    #[serde(skip)]
    pub datacenter: String,
    pub intentions: Vec<Rule>,
    /// The first one that matches is taken.
    pub routes: Vec<Route>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// It may begin or end with `*`. Empty for any host.
    pub host: String,
    /// The field `HTTP` of a router's `Match`.
    pub condition: Value,
    pub prefix_rewrite: String,
    pub retries: u64,
    pub retry_statuses: Vec<u64>,
    pub splits: Vec<Split>,
    /// The field `Destination` of a router's route.
    #[serde(skip)]
    pub destination: Value,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    pub weight: u64,
    /// Positions in the plan. The first with a healthy instance gets the traffic.
    pub targets: Vec<usize>,
    /// Objects with `RequestHeaders` and `ResponseHeaders`, in the order in which they apply.
    pub headers: Vec<Value>,
}

/// A set of instances, and how to reach them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    pub source: Source,
    /// The name to ask for by TLS. In the mesh, the trust domain follows it.
    pub server_name: String,
    pub needs_tls13: bool,
    /// The CA, the certificate and the key for instances outside the mesh.
    pub files: [String; 3],
    pub is_http2: bool,
    /// True to send the instance's own host name as `Host`, if it has one.
    pub rewrites_host: bool,
    #[serde(serialize_with = "as_text")]
    pub connect_timeout: GoDuration,
    /// For the whole response, with all retries; 0 for no limit.
    #[serde(serialize_with = "as_text")]
    pub response_timeout: GoDuration,
    /// For each instance; 0 for no limit.
    pub requests_max: u64,
    /// The field `LoadBalancer` of its resolver.
    pub balancing: Value,
    #[serde(skip)]
    pub subset: String,
    /// This and the next are the settings of its upstream, in any spelling.
    #[serde(skip)]
    pub limits: Value,
    #[serde(skip)]
    pub passive_check: Value,
}

/// Where instances come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub kind: SourceKind,
    /// Of a service or a prepared query, or a host and a port.
    pub name: String,
    pub datacenter: String,
    pub filter: String,
    pub only_passing: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceKind {
    /// The application of a sidecar.
    #[default]
    Address,
    Mesh,
    PreparedQuery,
    /// The instances behind a terminating gateway.
    Catalog,
}

impl Plan {
    /// Leaves out what a proxy that knows only this format would refuse.
    pub fn adapt_to(&mut self, format: u32) {
        if format < 2 && !(self.limits.is_default() && self.trusted_proxies.is_empty()) {
            (self.limits, self.trusted_proxies) = (Limits::default(), Vec::new());
            let why =
                "its timeouts, limits and trusted_proxies need version 0.5: upgrade the proxy";
            self.warnings.push(why.to_owned());
        }
    }

    /// Drops the listeners that would give others a way to these ports of the agent.
    pub fn close_routes_to(&mut self, ports: &[u16]) {
        let is_own = |at: &usize| {
            let Some(Target { source, .. }) = self.targets.get(*at) else { return false };
            source.kind == SourceKind::Address
                && ports.iter().any(|port| source.name.ends_with(&format!(":{port}")))
        };
        self.listeners.retain(|Listener { address, sites, .. }| {
            let mut splits = sites.iter().flat_map(|it| &it.routes).flat_map(|it| &it.splits);
            let is_closed = splits.any(|split| split.targets.iter().any(is_own));
            let why = || format!("{address} is closed: it would lead to the agent's own API");
            self.warnings.extend(is_closed.then(why));
            !is_closed
        });
    }
}
