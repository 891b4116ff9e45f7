//! Computes the plan of a proxy from its registration and the configuration entries.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tribune_api::address::host_and_port;
use tribune_api::duration::GoDuration;

use super::defaults::{is_query, with_defaults};
use super::{
    Listener, Plan, RETRY_ON_RESET, Role, Route, Site, Source, SourceKind, Split, Target, gateways,
    limits,
};
use crate::chain::{self, ChainError, ChainRequest};
use crate::entry::{share, support};
use crate::fields::or;
use crate::intention::{self, Rule};
use crate::{EntryTables, Fields, kind};

const LOOPBACK: &str = "127.0.0.1";

pub struct Inputs<'a> {
    /// The proxy, as `agent/service` returns it.
    pub service: &'a Value,
    pub entries: &'a EntryTables,
    pub datacenter: &'a str,
    pub domain: &'a str,
    pub allows_by_default: bool,
    /// The paths of the checks that go through the proxy.
    pub checks: &'a [Value],
    /// The services that a gateway's wildcard stands for.
    pub wildcard: &'a [String],
    /// The services that the proxy's token may not use. Their entries are missing.
    pub forbidden: &'a [String],
}

/// # Errors
/// If the service is not a proxy that Tribune can run, or its entries contradict each other.
pub fn build(inputs: &Inputs<'_>) -> Result<Plan, String> {
    let proxy = &with_defaults(inputs.service.at("Proxy"), inputs.entries);
    let mesh = &inputs.entries.fields(kind::MESH, kind::MESH);
    let mut builder = Builder::new(inputs, proxy, mesh);
    match inputs.service.text("Kind") {
        "connect-proxy" => builder.sidecar(),
        kind::INGRESS => gateways::ingress(&mut builder),
        kind::TERMINATING => gateways::terminating(&mut builder),
        "" => return Err(format!("{:?} is not a proxy", inputs.service.text("ID"))),
        other => return Err(format!("Tribune cannot run a proxy of the kind {other}")),
    }
    if kind::GATEWAYS.contains(&inputs.service.text("Kind")) {
        builder.add_gateway_bindings();
    }
    let (mut plan, logs) = (builder.finish(), proxy.at("AccessLogs"));
    plan.proxy = json!({ "Config": proxy.at("Config"), "AccessLogs": logs });
    if let Some(address) = proxy.at("Config.envoy_prometheus_bind_addr").as_str() {
        let sites = vec![Site { protocol: "http".to_owned(), ..Site::default() }];
        plan.listeners.push(Listener {
            address: address.to_owned(),
            role: Role::Metrics,
            sites,
            ..Listener::default()
        });
    }
    if logs.has("Enabled") {
        plan.access_log = or(logs.text("Path"), or(logs.text("Type"), "stdout")).to_owned();
    }
    limits::read(proxy.at("Config"), &mut plan);
    plan.warnings.extend(support::of_registration(proxy));
    Ok(plan)
}

pub(super) struct Builder<'a> {
    pub inputs: &'a Inputs<'a>,
    proxy: &'a Value,
    mesh: &'a Value,
    pub plan: Plan,
}

impl<'a> Builder<'a> {
    pub fn new(inputs: &'a Inputs<'a>, proxy: &'a Value, mesh: &'a Value) -> Builder<'a> {
        Builder {
            inputs,
            proxy,
            mesh,
            plan: Plan { http: mesh.at("HTTP").clone(), ..Plan::default() },
        }
    }

    pub fn finish(mut self) -> Plan {
        let why = |name| format!("the token lacks the permission for the service {name:?}");
        self.plan.warnings.extend(self.inputs.forbidden.iter().map(why));
        self.plan
    }

    fn sidecar(&mut self) {
        let (proxy, config) = (self.proxy, self.proxy.at("Config"));
        let (service, protocol) = (
            proxy.text("DestinationServiceName"),
            or(config.text("protocol"), "tcp").to_lowercase(),
        );
        self.plan.identities.push(service.to_owned());
        if proxy.has("LocalServiceSocketPath") {
            self.plan
                .warnings
                .push("the proxy cannot reach a Unix socket: set local_service_port".to_owned());
        } else if self.inputs.service.has("Port") {
            if !proxy.has("LocalServicePort") {
                self.plan.warnings.push(
                    "this service can only make calls: to take any, set local_service_port"
                        .to_owned(),
                );
            }
            let routes = vec![self.application_route(proxy.number("LocalServicePort"), &protocol)];
            let intentions = self.intentions(service);
            self.inbound(vec![Site {
                service: service.to_owned(),
                protocol,
                intentions,
                routes,
                ..Site::default()
            }]);
        }
        for path in proxy.list("Expose.Paths").iter().chain(self.inputs.checks) {
            let protocol = or(path.text("Protocol"), "http").to_lowercase();
            let route = self.application_route(path.number("LocalPathPort"), &protocol);
            let routes = vec![Route {
                condition: json!({ "PathExact": or(path.text("Path"), "/") }),
                ..route
            }];
            self.expose(Listener {
                address: self.public_address(path.number("ListenerPort")),
                role: if path.has("ParsedFromCheck") {
                    Role::ExposedCheck
                } else {
                    Role::ExposedPath
                },
                sites: vec![Site {
                    service: service.to_owned(),
                    protocol,
                    routes,
                    ..Site::default()
                }],
                ..Listener::default()
            });
        }
        for upstream in proxy.list("Upstreams") {
            if let Err(why) = self.upstream(upstream) {
                self.plan.warnings.push(format!(
                    "the upstream {:?} is closed: {why}",
                    upstream.text("DestinationName")
                ));
            }
        }
    }

    /// Several paths may share a port.
    fn expose(&mut self, new: Listener) {
        let mut all = self.plan.listeners.iter_mut();
        let known = all.find(|it| (&it.address, it.role) == (&new.address, new.role));
        match known.and_then(|it| it.sites.first_mut()) {
            Some(site) => site.routes.extend(new.sites.into_iter().flat_map(|it| it.routes)),
            None => self.plan.listeners.push(new),
        }
    }

    pub fn inbound(&mut self, sites: Vec<Site>) {
        let config = self.proxy.at("Config");
        let ports = [config.number("bind_port"), self.inputs.service.number("Port")];
        let port = ports.into_iter().find(|port| *port > 0).unwrap_or(0);
        self.plan.listeners.push(Listener {
            address: self.public_address(port),
            role: Role::Inbound,
            needs_tls13: needs_tls13(self.mesh.at("TLS.Incoming")),
            connections_max: config.number("max_inbound_connections"),
            sites,
        });
    }

    /// Why all callers of a service are denied, if they are.
    pub fn unenforceable(&mut self, service: &str) -> Option<String> {
        let entries = self.inputs.entries;
        let layers = [
            self.proxy,
            &entries.fields(kind::DEFAULTS, service),
            &entries.fields(kind::PROXY_DEFAULTS, kind::GLOBAL),
        ];
        let why = layers.into_iter().find_map(support::unenforceable)?;
        self.plan.warnings.push(format!("all callers of {service:?} are denied: {why}"));
        Some(why)
    }

    pub fn intentions(&mut self, service: &str) -> Vec<Rule> {
        match self.unenforceable(service) {
            Some(why) => vec![Rule::for_all(&why, false)],
            None => intention::rules(self.inputs.entries, service, self.inputs.allows_by_default),
        }
    }

    pub fn public_address(&self, port: u64) -> String {
        let own = Some(self.inputs.service.text("Address"))
            .filter(|it| it.parse::<std::net::IpAddr>().is_ok());
        let given = self.proxy.text("Config.bind_address");
        host_and_port(or(given, own.unwrap_or("0.0.0.0")), port)
    }

    pub fn gateway_timeout(&self) -> GoDuration {
        millis(self.proxy.number("Config.connect_timeout_ms"))
    }

    /// A gateway may listen at other addresses than its registered one, as in Nomad.
    fn add_gateway_bindings(&mut self) {
        let all = self.proxy.at("Config.envoy_gateway_bind_addresses");
        let all = all.block().pairs("");
        let keeps_default =
            all.is_empty() || !self.proxy.has("Config.envoy_gateway_no_default_bind");
        for listener in std::mem::take(&mut self.plan.listeners) {
            let own_port =
                listener.address.rsplit(':').next().and_then(|it| it.parse().ok()).unwrap_or(0);
            let mut addresses =
                BTreeSet::from_iter(keeps_default.then(|| listener.address.clone()));
            for (_, binding) in &all {
                // An ingress gateway has its ports from its entry.
                let port = Some(binding.setting("Port").number(""))
                    .filter(|it| *it > 0 && listener.role == Role::Inbound);
                addresses.insert(host_and_port(
                    or(binding.setting("Address").text(""), "0.0.0.0"),
                    port.unwrap_or(own_port),
                ));
            }
            self.plan.listeners.extend(
                addresses.into_iter().map(|address| Listener { address, ..listener.clone() }),
            );
        }
    }

    fn application_route(&mut self, port: u64, protocol: &str) -> Route {
        let name = host_and_port(or(self.proxy.text("LocalServiceAddress"), LOOPBACK), port);
        self.route_to(Target {
            source: Source { name, ..Source::default() },
            is_http2: is_http2(protocol),
            connect_timeout: millis(self.proxy.number("Config.local_connect_timeout_ms")),
            response_timeout: millis(self.proxy.number("Config.local_request_timeout_ms")),
            ..Target::default()
        })
    }

    pub fn route_to(&mut self, target: Target) -> Route {
        Route {
            splits: vec![Split { weight: 1, targets: vec![self.add(target)], ..Split::default() }],
            ..Route::default()
        }
    }

    pub fn add(&mut self, target: Target) -> usize {
        let targets = &mut self.plan.targets;
        targets.iter().position(|known| *known == target).unwrap_or_else(|| {
            targets.push(target);
            targets.len() - 1
        })
    }

    fn upstream(&mut self, upstream: &Value) -> Result<(), ChainError> {
        crate::require!(upstream.has("LocalBindPort"), "it needs a local_bind_port");
        crate::require!(!upstream.has("DestinationPeer"), "Tribune has no cluster peering");
        crate::require!(!upstream.has("DestinationPort"), "the proxy cannot choose a named port");
        let (service, config) = (upstream.text("DestinationName"), upstream.at("Config"));
        let request = ChainRequest {
            service,
            datacenter: &or(upstream.text("Datacenter"), self.inputs.datacenter).to_lowercase(),
            protocol: &config.text("protocol").to_lowercase(),
            connect_timeout: millis(config.number("connect_timeout_ms")),
            ..ChainRequest::default()
        };
        let site = self.site(&request, config, is_query(upstream))?;
        let address = host_and_port(
            or(upstream.text("LocalBindAddress"), LOOPBACK),
            upstream.number("LocalBindPort"),
        );
        self.plan.listeners.push(Listener {
            address,
            role: Role::Upstream,
            sites: vec![site],
            ..Listener::default()
        });
        Ok(())
    }

    /// The way to another service. No entry applies to a prepared query.
    pub fn site(
        &mut self,
        request: &ChainRequest<'_>,
        config: &Value,
        is_query: bool,
    ) -> Result<Site, ChainError> {
        let entries = if is_query { &EntryTables::default() } else { self.inputs.entries };
        let (chain, mut routes) = (chain::compile(entries, request)?, Vec::new());
        for (definition, node) in &chain.routes {
            let (to, mut splits) = (definition.at("Destination"), Vec::new());
            for split in &node.splits {
                let mut targets = Vec::new();
                for found in split
                    .targets
                    .iter()
                    .filter_map(|id| chain.targets.get(id))
                    .filter(|it| it.peer.is_empty())
                {
                    let mut target = target(found, &chain.protocol);
                    target.source.kind =
                        if is_query { SourceKind::PreparedQuery } else { SourceKind::Mesh };
                    target.needs_tls13 = needs_tls13(self.mesh.at("TLS.Outgoing"));
                    target.limits = config.at("limits").clone();
                    target.passive_check = config.at("passive_health_check").clone();
                    target.requests_max = requests_max(&target.limits, &chain.protocol);
                    if to.has("RequestTimeout") {
                        target.response_timeout = to.duration("RequestTimeout");
                    }
                    targets.push(self.add(target));
                }
                let headers = split
                    .definitions
                    .iter()
                    .rev()
                    .chain([to])
                    .filter(|it| changes_headers(it))
                    .cloned()
                    .collect();
                splits.push(Split { weight: share(split.percent).into(), targets, headers });
            }
            routes.push(Route {
                host: String::new(),
                condition: definition.at("Match.HTTP").clone(),
                prefix_rewrite: to.text("PrefixRewrite").to_owned(),
                retries: to.number("NumRetries"),
                retry_statuses: retry_statuses(to),
                destination: to.clone(),
                splits,
            });
        }
        Ok(Site {
            service: request.service.to_owned(),
            protocol: chain.protocol,
            datacenter: request.datacenter.to_owned(),
            routes,
            ..Site::default()
        })
    }
}

pub(super) fn target(found: &chain::Target, protocol: &str) -> Target {
    let source = Source {
        kind: SourceKind::Catalog,
        name: found.service.clone(),
        datacenter: found.datacenter.clone(),
        filter: found.subset_fields().text("Filter").to_owned(),
        only_passing: found.subset_fields().has("OnlyPassing"),
    };
    Target {
        source,
        server_name: found.server_name(),
        subset: found.subset.clone(),
        is_http2: is_http2(protocol),
        connect_timeout: found.connect_timeout,
        response_timeout: found.resolver.duration("RequestTimeout"),
        balancing: found.resolver.at("LoadBalancer").clone(),
        ..Target::default()
    }
}

fn requests_max(limits: &Value, protocol: &str) -> u64 {
    let [requests, connections] =
        ["MaxConcurrentRequests", "MaxConnections"].map(|name| limits.setting(name).number(""));
    let all = [(requests, chain::is_http(protocol)), (connections, !is_http2(protocol))];
    all.into_iter().filter(|(limit, applies)| *applies && *limit > 0).min().unwrap_or_default().0
}

/// The codes of gRPC are below 100, so one list has both kinds.
fn retry_statuses(destination: &Value) -> Vec<u64> {
    let mut statuses =
        Vec::from_iter(destination.list("RetryOnStatusCodes").iter().filter_map(Value::as_u64));
    for condition in destination.texts("RetryOn") {
        statuses.extend(match condition {
            "5xx" => 500..=599,
            "gateway-error" => 502..=504,
            "reset" => RETRY_ON_RESET..=RETRY_ON_RESET,
            "retriable-4xx" => 409..=409,
            "cancelled" => 1..=1,
            "deadline-exceeded" => 4..=4,
            "resource-exhausted" => 8..=8,
            "internal" => 13..=13,
            "unavailable" => 14..=14,
            // The proxy retries these whenever that is safe.
            _ => continue,
        });
    }
    statuses
}

pub(super) fn changes_headers(fields: &Value) -> bool {
    !fields.at("RequestHeaders").is_null() || !fields.at("ResponseHeaders").is_null()
}

/// A list of suites restricts only TLS 1.2, so TLS 1.3 obeys any such list.
pub(super) fn needs_tls13(tls: &Value) -> bool {
    tls.text("TLSMinVersion") == "TLSv1_3" || tls.has("CipherSuites")
}

fn is_http2(protocol: &str) -> bool {
    ["http2", "grpc"].contains(&protocol)
}

fn millis(count: u64) -> GoDuration {
    std::time::Duration::from_millis(count).into()
}
