//! The `hardened` mode: it turns on the settings that secure an agent, and refuses insecure ones.

use serde_json::{Value as Json, json};

use crate::error::Findings;
use crate::runtime::{ListenAddress, RegistryPort, RuntimeConfig};
use crate::settings::Settings;
use crate::tls::rpc_key;

/// Sets the values that `hardened` implies, and reports each setting that contradicts them.
pub fn require(settings: &mut Settings, findings: &mut Findings) {
    if !settings.get::<bool>("hardened") {
        return;
    }
    let origin = settings.origin("hardened");
    for (key, value) in [
        ("acl.enabled", json!(true)),
        ("acl.default_policy", json!("deny")),
        ("encrypt_verify_incoming", json!(true)),
        ("encrypt_verify_outgoing", json!(true)),
        ("tls.internal_rpc.verify_incoming", json!(true)),
        ("tls.internal_rpc.verify_outgoing", json!(true)),
        ("tls.internal_rpc.verify_server_hostname", json!(true)),
    ] {
        // The `hardened` mode requires the setting `key` to be `value`. Find the setting through
        // which the operator may have chosen a different value, so that we can report the conflict.
        //
        // Usually that setting is `key` itself, but `verify_outgoing` can also be inherited from
        // `tls.defaults`. A `verify_incoming` in `tls.defaults` is not treated as a conflict,
        // because the operator may have meant it for HTTPS rather than for RPC.
        let operator_key = if key == "tls.internal_rpc.verify_outgoing" {
            rpc_key(settings, "verify_outgoing")
        } else {
            key.to_owned()
        };
        if !settings.is_set(&operator_key) {
            settings.set_from(key, value, origin.clone());
        } else if settings.get::<Json>(&operator_key) != value {
            findings.rule(format!(
                "{}: with hardened it must be {value}",
                settings.origin(&operator_key)
            ));
        }
    }
    if settings.get("enable_script_checks") {
        let origin = settings.origin("enable_script_checks");
        findings.warn(format!(
            "{origin}: with hardened, only checks defined in files may run programs"
        ));
        settings.replace("enable_script_checks", false.into());
        settings.replace("enable_local_script_checks", true.into());
    }
}

/// Checks the requirements of `hardened` mode that only the operator can meet, such as setting a
/// gossip key. Also removes the gRPC listeners without TLS that other hosts could reach.
pub(super) fn complete(config: &mut RuntimeConfig, findings: &mut Findings) {
    if !config.security.is_hardened {
        return;
    }
    if config.encrypt.expose().is_empty() && !config.dev {
        findings.rule("hardened needs a gossip key in encrypt: generate one with `tribune keygen`");
    }
    if config.security.acl_down_policy == "allow" {
        findings.rule("with hardened, acl.down_policy cannot be \"allow\"");
    }
    let grpc_addresses = &mut config.network.grpc;
    for address in grpc_addresses.extract_if(.., |address| is_public(address)) {
        findings.warn(format!(
            "with hardened, gRPC without TLS does not listen on {address}: set addresses.grpc to \
             127.0.0.1, or use ports.grpc_tls"
        ));
    }
    let http_addresses = &config.network.http;
    if let Some(address) = http_addresses.iter().find(|address| is_public(address)) {
        findings.rule(format!(
            "with hardened, HTTP without TLS cannot listen on {address}: set addresses.http to \
             127.0.0.1, and use ports.https"
        ));
    }
    if let Some(port) = public_registry_port(config) {
        let (block, address) = (port.protocol.block(), &port.address);
        findings.rule(format!(
            "with hardened, {block} cannot listen on {address} without TLS: set {block}.tls = \
             true, or set {block}.address to 127.0.0.1"
        ));
    }
}

/// Returns a port for Eureka's or Nacos' clients that other hosts can reach without TLS.
fn public_registry_port(config: &RuntimeConfig) -> Option<&RegistryPort> {
    let mut ports = config.network.registries.iter();
    ports.find(|port| !port.uses_tls && is_public(&port.address))
}

/// True if other hosts may be able to reach the address.
fn is_public(address: &ListenAddress) -> bool {
    matches!(address, ListenAddress::Tcp(address) if !address.ip().is_loopback())
}

/// Returns a short description of each kind of insecure access that this configuration allows, such
/// as "gossip without encryption". The `hardened` setting would prevent all of them.
///
/// `has_gossip_key` is true if the agent has a gossip key, from its configuration or from a saved
/// keyring.
pub fn open_parts(config: &RuntimeConfig, has_gossip_key: bool) -> Vec<&'static str> {
    let security = &config.security;
    let rpc = &config.rpc_tls;
    let join = &config.join;
    let denies_by_default = security.acl_enabled && security.acl_default_policy == "deny";
    let is_encrypted = has_gossip_key && join.verifies_incoming && join.verifies_outgoing;
    // Each pair says whether a kind of insecure access is allowed, and describes it.
    let insecure_access = [
        (
            !denies_by_default || security.acl_down_policy == "allow",
            "requests without a token",
        ),
        (
            config.role.server && !rpc.files.verify_incoming,
            "agents without a certificate",
        ),
        (
            !rpc.verify_server_hostname,
            "servers without a server's certificate",
        ),
        (!is_encrypted, "gossip without encryption"),
        (
            config.network.http.iter().any(is_public),
            "HTTP without TLS from other hosts",
        ),
        (
            config.network.grpc.iter().any(is_public),
            "gRPC without TLS from other hosts",
        ),
        (
            public_registry_port(config).is_some(),
            "Eureka or Nacos without TLS from other hosts",
        ),
        (config.checks.enable_scripts, "script checks from the API"),
        (!security.is_hardened, "tokens in URLs"),
        (
            !security.is_hardened,
            "checks of link-local addresses and redirects to other hosts",
        ),
    ];
    insecure_access
        .into_iter()
        .filter(|(is_open, _)| *is_open)
        .map(|(_, text)| text)
        .collect()
}
