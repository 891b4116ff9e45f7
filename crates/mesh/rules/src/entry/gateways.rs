//! Checks the entry of a gateway by itself.

use std::collections::BTreeSet;

use serde_json::Value;

use super::routing::header_changes;
use super::validate::tls_versions;
use crate::chain::is_http;
use crate::{Fields, WILDCARD, require};

pub(super) fn ingress(entry: &Value) -> Result<(), String> {
    tls_versions(entry.at("TLS"))?;
    let mut ports = BTreeSet::new();
    for listener in entry.list("Listeners") {
        let (port, protocol) = (listener.number("Port"), listener.text("Protocol"));
        require!(ports.insert(port.to_string()), "port {port} declared on two listeners");
        require!((1..=65535).contains(&port), "Invalid Port number {}", listener.at("Port"));
        require!(
            protocol == "tcp" || is_http(protocol),
            "protocol must be 'tcp', 'http', 'http2', or 'grpc'. '{protocol}' is an unsupported \
             protocol"
        );
        require!(listener.has("Services"), "No service declared for listener with port {port}");
        tls_versions(listener.at("TLS"))?;
        services(listener.list("Services"), is_http(protocol))
            .map_err(|why| format!("{why} (listener on port {port})"))?;
    }
    Ok(())
}

fn services(services: &[Value], is_http: bool) -> Result<(), String> {
    require!(
        is_http || services.len() == 1,
        "Multiple services per listener are only supported for L7 protocols, 'http', 'grpc' and \
         'http2'"
    );
    let mut hosts = BTreeSet::new();
    for service in services {
        let is_wildcard = service.text("Name") == WILDCARD;
        require!(service.has("Name"), "Service name cannot be blank");
        let needs_http =
            ["Hosts", "RequestHeaders", "ResponseHeaders"].iter().any(|it| service.has(it));
        require!(
            is_http || !is_wildcard && !needs_http,
            "a wildcard, Hosts and headers need an HTTP protocol"
        );
        require!(!is_wildcard || !service.has("Hosts"), "a wildcard service cannot have Hosts");
        for host in service.texts("Hosts") {
            let name = host.strip_prefix("*.").unwrap_or(host);
            let is_name =
                name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.:".contains(&it));
            require!(
                host == WILDCARD || is_name && !name.is_empty(),
                "Host {host:?} is not a host name"
            );
            require!(hosts.insert(host.to_lowercase()), "Host {host:?} is listed more than once");
        }
        header_changes(service)?;
    }
    Ok(())
}

pub(super) fn terminating(entry: &Value) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for service in entry.list("Services") {
        let name = service.text("Name");
        require!(!name.is_empty(), "Service name cannot be blank");
        require!(
            seen.insert(name.to_owned()),
            "Service {name:?} was specified more than once within a namespace"
        );
        let files = ["CAFile", "CertFile", "KeyFile"].map(|file| service.has(file));
        require!(
            matches!(files, [_, false, false] | [true, true, true]),
            "Service {name:?} must have a CertFile, CAFile, and KeyFile specified for TLS \
             origination"
        );
    }
    Ok(())
}

/// The kinds that are only stored.
pub(super) fn without_effect(kind: &str, entry: &Value) -> Result<(), String> {
    for protocol in entry.list("Listeners").iter().map(|it| it.text("Protocol")) {
        require!(
            protocol == "tcp" || is_http(protocol),
            "unsupported listener protocol {protocol:?}, must be one of 'tcp', or 'http'"
        );
    }
    for (rule, fields) in entry.list("Rules").iter().enumerate() {
        for (at, it) in fields.list("Matches").iter().enumerate() {
            let (test, path) = (it.text("Path.Match"), it.text("Path.Value"));
            require!(
                !["exact", "prefix"].contains(&test) || path.starts_with('/'),
                "Rule[{rule}], Match[{at}], Path, {test} type match doesn't start with '/': \
                 {path:?}"
            );
        }
    }
    match kind {
        "tcp-route" => require!(
            entry.list("Services").len() <= 1,
            "tcp-route currently only supports one service"
        ),
        "jwt-provider" => require!(entry.has("JSONWebKeySet"), "JSONWebKeySet is required"),
        "inline-certificate" => {
            require!(
                entry.text("PrivateKey").contains("PRIVATE KEY-----"),
                "failed to parse private key PEM"
            );
            require!(
                entry.text("Certificate").contains("CERTIFICATE-----"),
                "failed to parse certificate PEM"
            );
        }
        _ => {}
    }
    Ok(())
}
