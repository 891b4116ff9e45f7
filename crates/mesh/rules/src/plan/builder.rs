//! The parts of a plan that all kinds of proxies have.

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
use crate::chain::ChainError;
use crate::intention::CallerRules;
use crate::or;
use crate::warnings::{self, Restriction};

const ALL_INTERFACES: &str = "0.0.0.0";

pub(super) struct Builder<'a> {
    pub registration: &'a Registration,
    pub inputs: PlanInputs<'a>,
    /// With its defaults, as is the next.
    pub proxy: ConnectProxy,
    pub config: ProxyConfig,
    pub findings: Findings,
    pub routing: Routing<'a>,
    /// None until a site needs intentions.
    caller_rules: Option<CallerRules<'a>>,
    needs_tls13: bool,
    pub plan: Plan,
}

impl<'a> Builder<'a> {
    pub fn new(registration: &'a Registration, inputs: PlanInputs<'a>) -> Builder<'a> {
        let proxy = with_defaults(&registration.proxy, inputs.entries);
        let read = |proxy: &ConnectProxy, findings: &mut Findings| {
            ProxySettings::read(&proxy.config.clone().unwrap_or_default(), findings)
        };
        let mut findings = Findings::default();
        let ProxySettings {
            config,
            limits,
            trusted_networks,
        } = read(&proxy, &mut findings);
        // The defaults are for all kinds of proxies.
        let own = read(&registration.proxy, &mut Findings::default()).config;
        findings
            .without_effect
            .extend(warnings::of_other_kinds(registration.kind, &own));
        let mesh = inputs.entries.mesh();
        let tls = mesh.tls.unwrap_or_default();
        let is_strict = |side: Option<TlsSettings>| {
            side.is_some_and(|side| needs_tls13(&side.min_version, &side.cipher_suites))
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
                is_strict(tls.outgoing),
            ),
            caller_rules: None,
            needs_tls13: is_strict(tls.incoming),
            plan,
        }
    }

    pub fn finish(mut self) -> Plan {
        if self.registration.kind != ProxyKind::Sidecar {
            self.add_gateway_bindings();
        }
        self.add_metrics_listener();
        self.add_access_log();
        if self.routing.is_full() {
            let why = ChainError::PlanTooLarge(self.routing.bytes_max);
            self.warn(format!("{why}, so a part of it is left out"));
        }
        let mut plan = Plan {
            targets: self.routing.targets,
            ..self.plan
        };
        plan.warnings.extend(forbidden_warnings(self.inputs));
        plan.warnings
            .extend(warnings::of_registration(&self.proxy, self.findings));
        plan
    }

    pub fn warn(&mut self, why: impl Into<String>) {
        self.plan.warnings.push(why.into());
    }

    /// Counts the memory of a further site with these intentions, but without its routes.
    pub fn take_site(&mut self, intentions: &[Rule]) -> Result<(), ChainError> {
        let logs = &self.proxy.access_logs;
        let log_bytes = logs.text_format.len() + logs.json_format.len();
        self.routing
            .take(size_of::<(Listener, Site)>() + log_bytes + size::of_rules(intentions))
    }

    /// Adds the listener for the calls of other services.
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

    /// Why all callers of a service are denied, if they are. That is also a warning.
    pub fn restriction(&mut self, service: &str) -> Option<Restriction> {
        let entries = self.inputs.entries;
        let own = entries.find_or_empty::<ServiceDefaults>(service);
        let why = Restriction::of_registration(&self.proxy, &self.config)
            .or_else(|| Restriction::of_service_defaults(&own))
            .or_else(|| Restriction::of_proxy_defaults(&entries.proxy_defaults()))?;
        self.warn(format!("all callers of {service:?} are denied: {why}"));
        Some(why)
    }

    pub fn intentions(&mut self, service: &str) -> Vec<Rule> {
        if let Some(why) = self.restriction(service) {
            return vec![Rule::for_all(&why.to_string(), false)];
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

    pub fn public_address(&self, port: i64) -> String {
        let registered = &self.registration.address;
        let own = if registered.parse::<IpAddr>().is_ok() {
            registered
        } else {
            ALL_INTERFACES
        };
        host_and_port(or(&self.config.bind_address, own), port)
    }

    /// A gateway may listen at other addresses than its registered one, as in Nomad.
    fn add_gateway_bindings(&mut self) {
        let bindings = self.config.gateway_bindings.clone();
        if bindings.is_empty() {
            return;
        }
        let keeps_default = !self.config.gateway_no_default_bind;
        for listener in std::mem::take(&mut self.plan.listeners) {
            let own_port = listener
                .address
                .rsplit(':')
                .next()
                .and_then(|port| port.parse().ok());
            let mut addresses = BTreeSet::new();
            if keeps_default {
                addresses.insert(listener.address.clone());
            }
            for binding in bindings.values() {
                // An ingress gateway has its ports from its entry.
                let has_port = binding.port > 0 && listener.role == Role::Inbound;
                let port = if has_port {
                    binding.port
                } else {
                    own_port.unwrap_or(0)
                };
                addresses.insert(host_and_port(or(&binding.address, ALL_INTERFACES), port));
            }
            // The port cannot be opened for one address and for all.
            let for_all =
                |address: &str| Some(format!("{ALL_INTERFACES}:{}", address.rsplit_once(':')?.1));
            let all = addresses.clone();
            addresses.retain(|address| {
                address.starts_with('[')
                    || for_all(address).is_none_or(|wide| wide == *address || !all.contains(&wide))
            });
            let bytes = size::of_listener(&listener, &self.routing.targets);
            for (position, address) in addresses.into_iter().enumerate() {
                if position == 0 || self.take_site(&[]).and(self.routing.take(bytes)).is_ok() {
                    self.plan.listeners.push(Listener {
                        address,
                        ..listener.clone()
                    });
                }
            }
        }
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
            let why = "Config.envoy_prometheus_bind_addr must be an address with a port";
            self.findings.invalid.push(why.to_owned());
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
        self.plan.envoy = EnvoySettings {
            addresses_for_both_families: Vec::new(),
            local_idle_timeout_ms: self.config.local_idle_timeout_ms,
            log_text_format: logs.text_format.clone(),
            log_json_format: logs.json_format.clone(),
        };
    }
}

/// A list of suites restricts only TLS 1.2, so TLS 1.3 obeys any such list.
pub(super) fn needs_tls13(min_version: &Keyword<TlsVersion>, cipher_suites: &[String]) -> bool {
    *min_version == TlsVersion::V1_3 || !cipher_suites.is_empty()
}

pub(super) fn millis(count: u64) -> GoDuration {
    Duration::from_millis(count).into()
}
