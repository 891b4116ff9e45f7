//! Builds the parts of a plan that are common to all kinds of proxies. A plan is the configuration
//! that an agent computes for one mesh proxy: its listeners, routes, targets and intentions. A site
//! is one service behind a listener.
//!
//! The size of a plan is limited, so each part reserves its bytes before it is added.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tribune_api::address::host_and_port;
use tribune_api::duration::GoDuration;
use tribune_api::proxy::ConnectProxy;
use tribune_mesh_model::codec::Keyword;
use tribune_mesh_model::entry::{
    LogSinkType, ServiceDefaults, StoredEntries as _, TlsSettings, TlsVersion,
};
use tribune_mesh_model::plan::{EnvoySettings, Listener, LogSink, Plan, Role, Rule, Site};
use tribune_mesh_model::settings::{Findings, ProxyConfig, ProxySettings};
use tribune_mesh_model::{Protocol, ProxyKind, Registration, size};

use super::routes::Routing;
use super::{PlanInputs, forbidden_warnings, with_defaults};
use crate::discovery_chain::ChainError;
use crate::intention::CallerRules;
use crate::or;
use crate::warnings::{self, Restriction, Warning};

const ALL_INTERFACES: &str = "0.0.0.0";

pub(super) struct Builder<'a> {
    pub registration: &'a Registration,
    pub inputs: PlanInputs<'a>,
    /// The proxy's settings with the defaults merged in. `config` is decoded from the
    /// merged `Config`.
    pub proxy: ConnectProxy,
    pub config: ProxyConfig,
    /// The settings that are invalid or have no effect. They become warnings in `finish`.
    pub findings: Findings,
    /// Builds the proxy's routes and targets, and tracks how much memory the proxy's configuration
    /// uses.
    pub routing: Routing<'a>,
    /// Converts intentions into the rules that the proxy enforces. It is created on first use.
    caller_rules: Option<CallerRules<'a>>,
    /// True if incoming connections must use TLS 1.3.
    needs_tls13: bool,
    pub plan: Plan,
}

impl<'a> Builder<'a> {
    pub fn new(registration: &'a Registration, inputs: PlanInputs<'a>) -> Builder<'a> {
        let proxy = with_defaults(&registration.proxy, inputs.entries);
        let mut findings = Findings::default();
        let ProxySettings {
            config,
            limits,
            trusted_networks,
        } = read_settings(&proxy, &mut findings);
        // Warn about settings that only apply to a different kind of proxy, but only if they are in
        // this proxy's own registration. The defaults are shared by all kinds of proxy, so they are
        // expected to contain such settings.
        let registered_config = read_settings(&registration.proxy, &mut Findings::default()).config;
        findings.without_effect.extend(warnings::of_other_kinds(
            registration.kind,
            &registered_config,
        ));

        let mesh = inputs.entries.mesh();
        let tls = mesh.tls.unwrap_or_default();
        let requires_tls13 = |settings: Option<TlsSettings>| {
            settings.is_some_and(|tls| needs_tls13(&tls.min_version, &tls.cipher_suites))
        };
        let plan = Plan {
            http: mesh.http.unwrap_or_default(),
            limits,
            trusted_proxies: trusted_networks,
            ..Plan::default()
        };
        Builder {
            registration,
            inputs,
            proxy,
            config,
            findings,
            routing: Routing::new(
                inputs.entries,
                inputs.agent_memory_bytes,
                requires_tls13(tls.outgoing),
            ),
            caller_rules: None,
            needs_tls13: requires_tls13(tls.incoming),
            plan,
        }
    }

    /// Adds the remaining listeners, the log settings and the warnings, and returns the plan.
    pub fn finish(mut self) -> Plan {
        if self.registration.kind != ProxyKind::Sidecar {
            self.add_gateway_bindings();
        }
        self.add_metrics_listener();
        self.add_access_log();
        // This replaces all of `plan.envoy`, so it must come before the warnings are added there.
        self.add_envoy_settings();
        if self.routing.is_full() {
            let error = ChainError::PlanTooLarge(self.routing.bytes_max);
            self.warn(format!("{error}, so a part of it is left out"));
        }
        let mut plan = Plan {
            targets: self.routing.targets,
            ..self.plan
        };
        plan.warnings.extend(forbidden_warnings(self.inputs));
        for warning in warnings::of_registration(&self.proxy, self.findings) {
            // Mark the warnings that do not apply to Envoy, so that they can be hidden if the proxy
            // is Envoy.
            if let Warning::UnlessEnvoy(text) = &warning {
                plan.envoy.irrelevant_warnings.push(text.clone());
            }
            plan.warnings.push(warning.into_text());
        }
        plan
    }

    pub fn warn(&mut self, warning: impl Into<String>) {
        self.plan.warnings.push(warning.into());
    }

    /// Counts one more service behind a listener, with its `intentions`, against the memory limit
    /// of the proxy's configuration. The service's routes are counted separately.
    pub fn reserve_site(&mut self, intentions: &[Rule]) -> Result<(), ChainError> {
        let logs = &self.proxy.access_logs;
        let log_bytes = logs.text_format.len() + logs.json_format.len();
        self.routing
            .reserve(size_of::<(Listener, Site)>() + log_bytes + size::of_rules(intentions))
    }

    /// Adds the listener that accepts calls from other services.
    pub fn add_inbound(&mut self, sites: Vec<Site>) {
        let port = match self.config.bind_port {
            0 => self.registration.port,
            port => port,
        };
        self.plan.listeners.push(Listener {
            address: self.public_address(port.into()),
            role: Role::Inbound,
            needs_tls13: self.needs_tls13,
            connections_max: self.config.max_inbound_connections,
            sites,
            is_draining: false,
        });
    }

    /// Looks for a setting that restricts access to `service` in a way that Tribune cannot enforce.
    /// If there is one, returns it and records a warning. The proxy must then deny all callers of
    /// `service`.
    pub fn restriction(&mut self, service: &str) -> Option<Restriction> {
        let entries = self.inputs.entries;
        let defaults = entries.find_or_empty::<ServiceDefaults>(service);
        let restriction = Restriction::of_registration(&self.proxy, &self.config)
            .or_else(|| Restriction::of_service_defaults(&defaults))
            .or_else(|| Restriction::of_proxy_defaults(&entries.proxy_defaults()))?;
        self.warn(format!(
            "all callers of {service:?} are denied: {restriction}"
        ));
        Some(restriction)
    }

    /// Returns the rules that decide which callers may reach `service`.
    pub fn intentions(&mut self, service: &str) -> Vec<Rule> {
        if let Some(restriction) = self.restriction(service) {
            let allows = false;
            return vec![Rule::for_all(&restriction.to_string(), allows)];
        }
        let PlanInputs {
            entries,
            allows_by_default,
            ..
        } = self.inputs;
        let rules = self
            .caller_rules
            .get_or_insert_with(|| CallerRules::new(entries, allows_by_default));
        rules.of(service)
    }

    /// Returns the address at which to listen on `port`. The host is the configured bind address,
    /// or else the registered IP address, or else all interfaces.
    pub fn public_address(&self, port: i64) -> String {
        let registered = &self.registration.address;
        let default_host = if registered.parse::<IpAddr>().is_ok() {
            registered
        } else {
            ALL_INTERFACES
        };
        host_and_port(or(&self.config.bind_address, default_host), port)
    }

    /// Copies each listener of a gateway to the addresses in `envoy_gateway_bind_addresses`. Nomad
    /// uses this setting to make a gateway listen on other addresses than its registered one.
    fn add_gateway_bindings(&mut self) {
        if self.config.gateway_bindings.is_empty() {
            return;
        }
        for listener in std::mem::take(&mut self.plan.listeners) {
            let addresses = self.gateway_addresses(&listener);
            let bytes = size::of_listener(&listener, &self.routing.targets);
            for (position, address) in addresses.into_iter().enumerate() {
                // The first copy of the listener replaces the original, so it takes no extra
                // memory. Each further copy is added only if it fits into the plan's memory limit.
                let replaces_original = position == 0;
                if replaces_original || self.reserve_listener_copy(bytes).is_ok() {
                    self.plan.listeners.push(Listener {
                        address,
                        ..listener.clone()
                    });
                }
            }
        }
    }

    /// Returns all the addresses to which a gateway binds `listener`.
    fn gateway_addresses(&self, listener: &Listener) -> BTreeSet<String> {
        let listener_port = listener
            .address
            .rsplit(':')
            .next()
            .and_then(|port| port.parse().ok());
        // Of the two kinds of gateways, only a terminating one accepts calls from the mesh.
        let is_terminating_gateway = listener.role == Role::Inbound;
        let mut addresses = BTreeSet::new();
        if !self.config.gateway_no_default_bind {
            addresses.insert(listener.address.clone());
        }
        for binding in self.config.gateway_bindings.values() {
            // An ingress gateway ignores the ports in `envoy_gateway_bind_addresses`, because its
            // configuration entry defines its ports.
            let uses_binding_port = binding.port > 0 && is_terminating_gateway;
            let port = if uses_binding_port {
                binding.port
            } else {
                listener_port.unwrap_or(0)
            };
            addresses.insert(host_and_port(or(&binding.address, ALL_INTERFACES), port));
        }

        // A port cannot be bound both on one IPv4 address and on all interfaces, so keep only the
        // latter.
        let all_addresses = addresses.clone();
        addresses.retain(|address| !is_covered_by_all_interfaces(address, &all_addresses));
        addresses
    }

    /// Counts `bytes` against the memory limit of the proxy's configuration, for a listener that is
    /// cloned to listen on one more address.
    fn reserve_listener_copy(&mut self, bytes: usize) -> Result<(), ChainError> {
        // Count the fixed size of a listener, and then the size of its contents. Either call fails
        // if the proxy's configuration has outgrown its memory limit.
        let site_result = self.reserve_site(&[]);
        let contents_result = self.routing.reserve(bytes);
        site_result.and(contents_result)
    }

    fn add_metrics_listener(&mut self) {
        let address = &self.config.prometheus_address;
        if address.contains(':') {
            self.plan.listeners.push(Listener {
                address: address.clone(),
                role: Role::Metrics,
                sites: vec![Site {
                    protocol: Protocol::Http,
                    ..Site::default()
                }],
                ..Listener::default()
            });
        } else if !address.is_empty() {
            let problem = "Config.envoy_prometheus_bind_addr must be an address with a port";
            self.findings.invalid.push(problem.to_owned());
        }
    }

    fn add_access_log(&mut self) {
        let logs = &self.proxy.access_logs;
        self.plan.access_log = if !logs.enabled {
            LogSink::Off
        } else if !logs.path.is_empty() {
            LogSink::File(logs.path.clone())
        } else if Keyword::parse(&logs.kind) == LogSinkType::Stderr {
            LogSink::Stderr
        } else {
            LogSink::Stdout
        };
    }

    fn add_envoy_settings(&mut self) {
        let logs = &self.proxy.access_logs;
        self.plan.envoy = EnvoySettings {
            irrelevant_warnings: Vec::new(),
            addresses_for_both_families: Vec::new(),
            local_idle_timeout_ms: self.config.local_idle_timeout_ms,
            log_text_format: logs.text_format.clone(),
            log_json_format: logs.json_format.clone(),
        };
    }
}

fn read_settings(proxy: &ConnectProxy, findings: &mut Findings) -> ProxySettings {
    ProxySettings::read(&proxy.config.clone().unwrap_or_default(), findings)
}

/// Returns true if `address` is a specific IPv4 address, and `addresses` also contains `0.0.0.0`
/// with the same port.
fn is_covered_by_all_interfaces(address: &str, addresses: &BTreeSet<String>) -> bool {
    if address.starts_with('[') {
        return false;
    }
    let Some((_, port)) = address.rsplit_once(':') else {
        return false;
    };
    let on_all_interfaces = format!("{ALL_INTERFACES}:{port}");
    on_all_interfaces != address && addresses.contains(&on_all_interfaces)
}

/// Returns true if a proxy must require TLS 1.3.
///
/// This is also true if the user has restricted the cipher suites. Tribune cannot enforce that
/// list, so a TLS 1.2 connection could use a forbidden suite. The list applies only to TLS 1.2 and
/// older, so requiring TLS 1.3 ensures that it is never violated.
pub(super) fn needs_tls13(min_version: &Keyword<TlsVersion>, cipher_suites: &[String]) -> bool {
    *min_version == TlsVersion::V1_3 || !cipher_suites.is_empty()
}

pub(super) fn millis(count: u64) -> GoDuration {
    Duration::from_millis(count).into()
}
