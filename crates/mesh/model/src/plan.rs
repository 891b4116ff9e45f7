//! What a proxy must do, in terms that belong to no particular proxy. An agent computes the plan,
//! and streams it to the proxy with certificates and instances.
//!
//! Invariant: a proxy refuses a plan with a field that it does not know, which may restrict access.
//! So it says which format it knows. The fields that only xDS needs are not in that stream.

use serde::{Deserialize, Serialize};
use tribune_api::duration::GoDuration;
use tribune_api::duration::json::as_text;
use tribune_api::json::is_default;
use tribune_balancer_core::limits::{IpNet, Limits};

use crate::entry::{
    Balancing, HeaderEdits, HttpMatch, MeshHttp, PassiveHealthCheck, Permission, RouteDestination,
    UpstreamLimits,
};
use crate::{Protocol, WILDCARD};

/// The newest format of a plan. 2 has added `limits` and `trusted_proxies`, and 3 `version`,
/// `is_partial`, `is_draining` and `is_probe`.
pub const FORMAT: u32 = 3;

/// More retries would multiply the load on a service that is failing already.
pub const RETRIES_MAX: u64 = 10;

/// The largest hash ring that Envoy accepts.
pub const RING_SIZE_MAX: u64 = 8 << 20;

/// Envoy refuses durations that are much longer than these ten years.
pub const DURATION_S_MAX: i64 = 3650 * 86_400;

/// Among the statuses of a route's retries, this stands for a request that ends without a response.
pub const RETRY_ON_RESET: u64 = 1000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The proxy reports this number once the plan is in effect; 0 if nobody waits for that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: u64,
    /// True if it has only the listener for callers. A proxy whose token is revoked, or whose agent
    /// lacks memory, takes the intentions from that, and keeps the rest of what it has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_partial: bool,
    /// True while the proxy is not registered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_draining: bool,
    pub listeners: Vec<Listener>,
    pub targets: Vec<Target>,
    /// The services whose certificates the proxy shows.
    pub identities: Vec<String>,
    /// Further names in these certificates.
    pub host_names: Vec<String>,
    pub access_log: LogSink,
    pub http: MeshHttp,
    pub warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "Limits::is_default")]
    pub limits: Limits,
    /// The clients of an ingress gateway whose `X-Forwarded-*` headers count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<IpNet>,
    #[serde(skip)]
    pub envoy: EnvoySettings,
    #[serde(skip)]
    pub direct: Option<DirectRoutes>,
}

/// Where the access log goes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum LogSink {
    #[default]
    Off,
    Stdout,
    Stderr,
    File(String),
}

/// What only Envoy obeys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnvoySettings {
    /// 0 turns Envoy's default off.
    pub local_idle_timeout_ms: Option<u64>,
    /// This and the next are empty for the default format of the access log.
    pub log_text_format: String,
    pub log_json_format: String,
    /// The listeners at `::` that also serve IPv4. In the built-in proxy, all of them do.
    pub addresses_for_both_families: Vec<String>,
}

/// What a client without a sidecar gets instead of listeners.
#[derive(Clone, Debug, PartialEq)]
pub struct DirectRoutes {
    pub routes: Vec<Route>,
    /// The positions of the service's own instances, and then of the ones for failover.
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
    /// True if its port is closed. Its open connections finish, and intentions still apply to them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_draining: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    pub protocol: Protocol,
    #[serde(skip)]
    pub datacenter: String,
    /// The first one for a caller decides.
    pub intentions: Vec<Rule>,
    /// The first one that matches is taken.
    pub routes: Vec<Route>,
}

/// What a proxy needs of an intention.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    pub source: String,
    /// What the log calls it.
    pub name: String,
    /// With permissions, this is for the requests that none of them matches.
    pub allows: bool,
    pub permissions: Vec<Permission>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// It may begin or end with `*`. Empty for any host.
    pub host: String,
    pub condition: HttpMatch,
    pub prefix_rewrite: String,
    pub retries: u64,
    pub retry_statuses: Vec<u64>,
    pub splits: Vec<Split>,
    /// True if the proxy itself answers with 200, for the health check of a balancer before it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_probe: bool,
    /// The service that the client has asked for, whose chain has this route.
    #[serde(skip)]
    pub service: String,
    #[serde(skip)]
    pub destination: RouteDestination,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    pub weight: u64,
    /// Positions in the plan. The first with a healthy instance gets the traffic.
    pub targets: Vec<usize>,
    /// In the order in which they apply.
    pub headers: Vec<HeaderRules>,
}

/// The changes that one split, route or gateway makes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderRules {
    #[serde(rename = "RequestHeaders")]
    pub request: HeaderEdits,
    #[serde(rename = "ResponseHeaders")]
    pub response: HeaderEdits,
}

/// A set of instances, and how to reach them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    pub source: Source,
    /// The name to ask for by TLS. In the mesh, the trust domain follows it.
    pub server_name: String,
    pub needs_tls13: bool,
    /// For instances outside the mesh.
    pub files: TlsFiles,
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
    pub balancing: Balancing,
    #[serde(skip)]
    pub subset: String,
    #[serde(skip)]
    pub limits: UpstreamLimits,
    #[serde(skip)]
    pub passive_check: PassiveHealthCheck,
}

/// Paths on the machine of the proxy. Without a CA, there is no TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[String; 3]", into = "[String; 3]")]
pub struct TlsFiles {
    pub ca: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
}

/// Where instances come from.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Source {
    pub kind: SourceKind,
    /// Of a service or a prepared query, or a host and a port.
    pub name: String,
    pub datacenter: String,
    pub filter: String,
    pub only_passing: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
        if format < 3 {
            self.version = 0;
            // Its ports stay open: the connections of a closed one would get no new intentions.
            self.set_draining(false);
            for site in self
                .listeners
                .iter_mut()
                .flat_map(|listener| &mut listener.sites)
            {
                site.routes.retain(|route| !route.is_probe);
            }
        }
        if format < 2 && !(self.limits.is_default() && self.trusted_proxies.is_empty()) {
            self.limits = Limits::default();
            self.trusted_proxies.clear();
            let why =
                "its timeouts, limits and trusted_proxies need version 0.5: upgrade the proxy";
            self.warnings.push(why.to_owned());
        }
    }

    /// Closes or opens the ports that others call. The application can always reach its upstreams.
    pub fn set_draining(&mut self, is_draining: bool) {
        self.is_draining = is_draining;
        for listener in &mut self.listeners {
            listener.is_draining =
                is_draining && !matches!(listener.role, Role::Upstream | Role::Metrics);
        }
    }

    /// Takes the intentions of a new plan, with the protocols that they need. A service that the
    /// new one lacks denies all callers, unless its intentions are `unknown`.
    pub fn take_intentions(&mut self, new: &Plan, unknown: &[String]) {
        let inbound = self
            .listeners
            .iter_mut()
            .filter(|listener| listener.role == Role::Inbound);
        for site in inbound.flat_map(|listener| &mut listener.sites) {
            let listeners = new
                .listeners
                .iter()
                .filter(|listener| listener.role == Role::Inbound);
            let mut sites = listeners.flat_map(|listener| &listener.sites);
            match sites.find(|current| current.service == site.service) {
                Some(current) => {
                    site.intentions.clone_from(&current.intentions);
                    site.protocol = current.protocol;
                    let splits = site.routes.iter().flat_map(|route| &route.splits);
                    for position in splits.flat_map(|split| &split.targets) {
                        if let Some(target) = self.targets.get_mut(*position) {
                            target.is_http2 = current.protocol.is_http2();
                        }
                    }
                }
                None if unknown.contains(&site.service) => {}
                None => {
                    site.intentions = vec![Rule::for_all("the proxy has lost this service", false)]
                }
            }
        }
    }

    /// True if it has a listener that obeys intentions.
    pub fn has_callers(&self) -> bool {
        self.listeners
            .iter()
            .any(|listener| listener.role == Role::Inbound)
    }

    pub fn make_partial(&mut self) {
        self.is_partial = true;
        self.listeners
            .retain(|listener| listener.role == Role::Inbound);
        self.warnings.clear();
    }

    /// Replaces intentions for which the agent has no memory. Any of them may be a new deny.
    pub fn deny_for_lack_of_memory(&mut self) {
        let inbound = self
            .listeners
            .iter_mut()
            .filter(|listener| listener.role == Role::Inbound);
        for site in inbound.flat_map(|listener| &mut listener.sites) {
            site.intentions = vec![Rule::for_all(
                "the agent has no memory for intentions",
                false,
            )];
        }
    }

    /// What a proxy that has this plan does after it is sent a new one.
    pub fn followed_by(&self, new: Plan) -> Plan {
        if !new.is_partial {
            return new;
        }
        let mut merged = Plan {
            version: new.version,
            ..self.clone()
        };
        merged.take_intentions(&new, &[]);
        merged.set_draining(new.is_draining);
        merged
    }

    /// Drops the listeners that would give others a way to these ports of the agent.
    pub fn close_routes_to(&mut self, ports: &[u16]) {
        let is_agent = |source: &Source| {
            source.kind == SourceKind::Address
                && ports
                    .iter()
                    .any(|port| source.name.ends_with(&format!(":{port}")))
        };
        let leads_to_agent = |listener: &Listener| {
            let routes = listener.sites.iter().flat_map(|site| &site.routes);
            let mut targets = routes
                .flat_map(|route| &route.splits)
                .flat_map(|split| self.targets_of(split));
            targets.any(|target| is_agent(&target.source))
        };
        let (closed, open): (Vec<_>, _) = self.listeners.iter().cloned().partition(leads_to_agent);
        self.listeners = open;
        for Listener { address, .. } in closed {
            self.warnings.push(format!(
                "{address} is closed: it would lead to the agent's own API"
            ));
        }
    }

    /// In the order of failover.
    pub fn targets_of<'a>(&'a self, split: &'a Split) -> impl Iterator<Item = &'a Target> {
        split
            .targets
            .iter()
            .filter_map(|position| self.targets.get(*position))
    }
}

impl Source {
    /// The filter for the catalog. A terminating gateway applies that of a subset itself, to the
    /// instances behind it.
    pub fn catalog_filter(&self) -> Option<String> {
        let gateway = crate::kind::TERMINATING;
        (!self.filter.is_empty())
            .then(|| format!("({}) or Service.Kind == {gateway:?}", self.filter))
    }
}

impl Role {
    pub fn is_ingress(self) -> bool {
        matches!(self, Role::Ingress | Role::TlsIngress)
    }
}

impl Site {
    /// True if its listener offers HTTP/2 in the TLS handshake. Consul's own proxy accepts that
    /// offer whatever its application speaks, so a service with HTTP/1.1 makes none in the mesh.
    pub fn offers_http2(&self, role: Role) -> bool {
        if role == Role::Inbound {
            self.protocol.is_http2()
        } else {
            self.protocol.is_http()
        }
    }
}

impl Rule {
    pub fn for_all(name: &str, allows: bool) -> Rule {
        Rule {
            source: WILDCARD.to_owned(),
            name: name.to_owned(),
            allows,
            permissions: Vec::new(),
        }
    }

    pub fn is_for(&self, caller: &str) -> bool {
        self.source == caller || self.source == WILDCARD
    }
}

impl HeaderRules {
    /// None if neither is given.
    pub fn new(request: &Option<HeaderEdits>, response: &Option<HeaderEdits>) -> Option<Self> {
        (request.is_some() || response.is_some()).then(|| HeaderRules {
            request: request.clone().unwrap_or_default(),
            response: response.clone().unwrap_or_default(),
        })
    }
}

impl From<String> for LogSink {
    fn from(text: String) -> LogSink {
        match &*text {
            "" => LogSink::Off,
            "stdout" => LogSink::Stdout,
            "stderr" => LogSink::Stderr,
            _ => LogSink::File(text),
        }
    }
}

impl From<LogSink> for String {
    fn from(sink: LogSink) -> String {
        match sink {
            LogSink::Off => String::new(),
            LogSink::Stdout => "stdout".to_owned(),
            LogSink::Stderr => "stderr".to_owned(),
            LogSink::File(path) => path,
        }
    }
}

impl From<[String; 3]> for TlsFiles {
    fn from(paths: [String; 3]) -> TlsFiles {
        let [ca, cert, key] = paths.map(|path| (!path.is_empty()).then_some(path));
        TlsFiles { ca, cert, key }
    }
}

impl From<TlsFiles> for [String; 3] {
    fn from(TlsFiles { ca, cert, key }: TlsFiles) -> [String; 3] {
        [ca, cert, key].map(Option::unwrap_or_default)
    }
}
