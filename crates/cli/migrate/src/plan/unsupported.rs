//! Finds the features of a Consul datacenter's mesh that Tribune does not support, and that
//! therefore block a migration. It does no IO.
//!
//! Invariant: it reuses the validation of entries and the warnings about proxies, so a new warning
//! there also blocks a migration. The only list of its own is in `withheld_field`.
//!
//! A datacenter keeps its Envoy proxies when it migrates, so only the warnings for Envoy count.

use tribune_api::catalog::NodeService;
use tribune_api::proxy::ConnectProxy;
use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::Entry;
use tribune_mesh_model::settings::RawConfig;
use tribune_mesh_model::{EntryRow, EntryTables, Registration};
use tribune_mesh_rules::proxy_plan::{self, PlanInputs};
use tribune_mesh_rules::validation::validate;
use tribune_mesh_rules::warnings;
use tribune_sorted::{SortedMap, SortedSet};

/// Maps each reason why something is unsupported to the entries, services and queries it affects.
pub(crate) type Unsupported = SortedMap<String, SortedSet<String>>;

/// Collects the configuration entries and proxies of a snapshot, to find unsupported features.
#[derive(Debug, Default)]
pub(super) struct MeshUsage {
    unsupported: Unsupported,
    /// The proxies, each with the name of its service. They are checked only in `finish`, because
    /// that needs the `proxy-defaults` entry, which may come later in the snapshot.
    proxies: Vec<(String, Registration)>,
    /// The `Config` of the `proxy-defaults` entry.
    global_config: RawConfig,
}

impl MeshUsage {
    /// Checks a configuration entry, and records what is unsupported in it.
    pub fn add_entry(&mut self, row: &EntryRow) {
        let name = format!("{} {:?}", row.kind, row.name);
        let entry = match Entry::parse(row.json.expose()) {
            Ok(entry) => entry,
            Err(error) => {
                self.record(&name, [format!("Tribune cannot read this: {error}")]);
                return;
            }
        };
        match validate(&entry, row) {
            Ok(()) => self.record(&name, warnings::of_entry_for_envoy(&entry)),
            Err(error) => self.record(&name, [format!("Tribune refuses such an entry: {error}")]),
        }
        if let Some(field) = withheld_field(&entry) {
            self.record(&name, [format!("Consul's agents would not get {field}")]);
        }
        if let Entry::ProxyDefaults(global) = entry {
            self.global_config = global.raw_config();
        }
    }

    /// Adds the registration of a mesh proxy or gateway to those that `finish` will check for
    /// settings that Tribune does not support.
    pub fn add_proxy(&mut self, service: NodeService) {
        let name = format!("service {:?}", service.service);
        let no_such_kind = format!("Tribune has no proxy of the kind {:?}", service.kind);
        // The conversion fails only for an unknown kind.
        match Registration::try_from(service) {
            Ok(registration) => self.proxies.push((name, registration)),
            Err(_) => self.record(&name, [no_such_kind]),
        }
    }

    /// Checks the proxies, and returns everything unsupported that was found.
    pub fn finish(mut self) -> Unsupported {
        for (name, mut registration) in std::mem::take(&mut self.proxies) {
            // Ignore the settings that come from `proxy-defaults`. Consul's agents copy them into
            // every registration, whatever its kind.
            if let Some(config) = &mut registration.proxy.config {
                config.retain(|key, value| self.global_config.get(key) != Some(value));
            }
            self.record(&name, warnings_of_settings(&registration));
        }
        self.unsupported
    }

    /// Records the reasons why the entry or service `name` is unsupported.
    fn record(&mut self, name: &str, reasons: impl IntoIterator<Item = String>) {
        for reason in reasons {
            self.unsupported
                .entry(reason)
                .or_default()
                .insert(name.to_owned());
        }
    }
}

/// Returns the name of a field that is set in `entry`, but that would have no effect on Consul's
/// agents after the migration.
///
/// Those agents get such settings through the RPC `ConfigEntry.ResolveServiceConfig`. We have no
/// recording that shows how Consul encodes the two fields below in that RPC, so Tribune's servers
/// leave them out of their reply.
fn withheld_field(entry: &Entry) -> Option<&'static str> {
    match entry {
        Entry::ServiceDefaults(entry) if entry.upstream_config.is_set() => Some("UpstreamConfig"),
        Entry::ProxyDefaults(entry) if entry.access_logs.is_set() => Some("AccessLogs"),
        _ => None,
    }
}

/// Returns the warnings about unsupported features that are caused by the proxy settings in
/// `registration`. A warning that a proxy with default settings would also get is left out.
fn warnings_of_settings(registration: &Registration) -> Vec<String> {
    let default_proxy = ConnectProxy {
        destination_service_name: registration.proxy.destination_service_name.clone(),
        local_service_port: registration.proxy.local_service_port,
        ..ConnectProxy::default()
    };
    let default_warnings = warnings_of(&Registration {
        proxy: default_proxy,
        ..registration.clone()
    });
    let mut warnings = warnings_of(registration);
    warnings.retain(|warning| !default_warnings.contains(warning));
    warnings
}

/// Returns Tribune's warnings about one proxy's registration, such as settings that it does not
/// support. The warnings are a by-product of computing the proxy's configuration. We pass no
/// configuration entries to that computation, because they are checked separately.
fn warnings_of(registration: &Registration) -> Vec<String> {
    let inputs = PlanInputs {
        entries: &EntryTables::default(),
        datacenter: "",
        domain: "",
        allows_by_default: true,
        wildcard: &[],
        forbidden: &[],
        // The maximum size of a proxy's configuration grows with the memory of its agent. We do not
        // know that memory here, so pass 0, which selects the lowest maximum.
        agent_memory_bytes: 0,
    };
    let plan = proxy_plan::build(registration, inputs);
    plan.warnings_for_envoy().cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tribune_cli_base::decode;

    use super::*;

    fn reasons(entries: &[Value], proxies: &[Value]) -> Vec<String> {
        let mut usage = MeshUsage::default();
        for proxy in proxies {
            usage.add_proxy(decode::answer(proxy).unwrap());
        }
        for entry in entries {
            usage.add_entry(&Entry::decode(entry).unwrap().to_row());
        }
        usage.finish().into_keys().collect()
    }

    fn defaults(field: &str, value: Value) -> Value {
        json!({ "Kind": "service-defaults", "Name": "db", field: value })
    }

    fn sidecar(field: &str, value: Value) -> Value {
        let proxy = json!({ "DestinationServiceName": "db", field: value });
        json!({ "Kind": "connect-proxy", "Service": "db-proxy", "Port": 21_000, "Proxy": proxy })
    }

    #[test]
    fn an_entry_that_tribune_refuses_or_warns_about_is_found() {
        let sources = json!([{ "Name": "web", "Action": "allow" }]);
        let jwt = json!({ "Providers": [{ "Name": "okta" }] });
        let needs_jwt =
            json!({ "Kind": "service-intentions", "Name": "db", "Sources": sources, "JWT": jwt });
        let upstreams = json!({ "Defaults": { "ConnectTimeoutMs": 5 } });
        for (entry, expected) in [
            (
                defaults("EnvoyExtensions", json!([{ "Name": "builtin/ext-authz" }])),
                "refuses",
            ),
            (
                defaults("EnvoyExtensions", json!([{ "Name": "builtin/lua" }])),
                "EnvoyExtensions",
            ),
            (defaults("Mode", json!("transparent")), "Mode"),
            (
                defaults("MutualTLSMode", json!("permissive")),
                "MutualTLSMode",
            ),
            (defaults("UpstreamConfig", upstreams), "UpstreamConfig"),
            (
                json!({ "Kind": "proxy-defaults", "AccessLogs": { "Enabled": true } }),
                "AccessLogs",
            ),
            (json!({ "Kind": "tcp-route", "Name": "db" }), "API gateway"),
            (needs_jwt, "JWT"),
        ] {
            let found = reasons(&[entry], &[]);
            assert!(
                found.iter().any(|reason| reason.contains(expected)),
                "{expected}: {found:?}"
            );
        }
    }

    #[test]
    fn a_proxy_that_tribune_would_not_run_as_it_is_registered_is_found() {
        let of_peer =
            json!([{ "DestinationName": "a", "DestinationPeer": "b", "LocalBindPort": 1 }]);
        for (proxy, expected) in [
            (
                json!({ "Kind": "mesh-gateway", "Service": "edge" }),
                "mesh-gateway",
            ),
            (sidecar("Mode", json!("transparent")), "Mode"),
            (sidecar("Upstreams", of_peer), "peering"),
            (
                sidecar("Config", json!({ "envoy_public_listener_json": "{}" })),
                "are denied",
            ),
        ] {
            let found = reasons(&[], &[proxy]);
            assert!(
                found.iter().any(|reason| reason.contains(expected)),
                "{expected}: {found:?}"
            );
        }
    }

    #[test]
    fn a_mesh_that_works_with_envoy_is_no_obstacle() {
        let config = json!({ "protocol": "http", "envoy_statsd_url": "udp://127.0.0.1:8125" });
        let entries = [
            json!({ "Kind": "proxy-defaults", "Config": config }),
            defaults("Protocol", json!("grpc")),
            json!({ "Kind": "mesh", "TLS": { "Incoming": { "TLSMinVersion": "TLSv1_3" } } }),
        ];
        let proxies = [
            json!({ "Kind": "ingress-gateway", "Service": "edge", "Proxy": { "Config": config } }),
            sidecar(
                "Upstreams",
                json!([{ "DestinationName": "a", "LocalBindPort": 1 }]),
            ),
        ];
        assert_eq!(reasons(&entries, &proxies), [""; 0]);
    }
}
