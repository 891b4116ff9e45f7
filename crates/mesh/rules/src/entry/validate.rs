//! Checks an entry by itself: the rules of all kinds, of defaults and of intentions.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{gateways, listed, routing, support};
use crate::chain::is_http;
use crate::{EntryRow, Fields, WILDCARD, kind, require};

/// Room for the intentions of several thousand callers, in one entry of the log.
const ENTRY_BYTES_MAX: usize = 480 << 10;
/// Source: Consul 2.1 documentation, "Service defaults configuration reference".
const META_PAIRS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;

pub(crate) fn validate(row: &EntryRow) -> Result<(), String> {
    let (entry, name) = (&row.fields(), &row.name);
    require!(
        row.json.expose().len() <= ENTRY_BYTES_MAX,
        "the entry is larger than {ENTRY_BYTES_MAX} bytes"
    );
    require!(!name.is_empty(), "Name is required");
    for name in row.links.iter().chain([name]) {
        require!(name.len() <= NAME_BYTES_MAX, "a name is longer than {NAME_BYTES_MAX} bytes");
        require!(
            !name.contains(char::is_control),
            "the name {name:?} contains a control character"
        );
    }
    require!(
        entry.pairs("Meta").len() <= META_PAIRS_MAX,
        "Meta exceeds maximum element count {META_PAIRS_MAX}"
    );
    support::unenforceable(entry).map_or(Ok(()), Err)?;
    match &*row.kind {
        kind::DEFAULTS => service_defaults(entry),
        kind::PROXY_DEFAULTS => proxy_defaults(entry),
        kind::MESH => mesh(entry),
        kind::INTENTIONS => intentions(entry),
        kind::RESOLVER => routing::resolver(entry),
        kind::SPLITTER => routing::splitter(entry),
        kind::ROUTER => routing::router(entry),
        kind::INGRESS => gateways::ingress(entry),
        kind::TERMINATING => gateways::terminating(entry),
        kind::EXPORTS => exports(entry),
        "sameness-group" => Err(NO_SAMENESS.to_owned()),
        "rate-limit" => {
            Err("Tribune cannot enforce this entry: set limits.request_limits on the servers"
                .to_owned())
        }
        other => gateways::without_effect(other, entry),
    }
}

pub(super) const NO_SAMENESS: &str = "sameness-groups are an enterprise-only feature";

fn service_defaults(entry: &Value) -> Result<(), String> {
    require!(
        entry.text("Name") != WILDCARD,
        "service-defaults name must be the name of a service, and not a wildcard"
    );
    let (mut errors, overrides) = (Vec::new(), entry.list("UpstreamConfig.Overrides"));
    for part in overrides.iter().chain([entry, entry.at("UpstreamConfig.Defaults")]) {
        errors.extend(protocol(part.text("Protocol")).err());
    }
    if overrides.iter().any(|it| ["", WILDCARD].contains(&it.text("Name"))) {
        errors.push("each of UpstreamConfig.Overrides needs the Name of one service".to_owned());
    }
    let (balance, port) =
        (entry.text("BalanceInboundConnections"), entry.number("Destination.Port"));
    if !["", "exact_balance"].contains(&balance) {
        errors.push(format!("invalid value for balance_inbound_connections: {balance}"));
    }
    if entry.has("Destination") && !(1..=65535).contains(&port) {
        errors.push(format!("Invalid Port number {port}"));
    }
    listed(&errors)
}

fn protocol(name: &str) -> Result<(), String> {
    let lower = name.to_lowercase();
    require!(
        ["", "tcp"].contains(&&*lower) || is_http(&lower),
        "invalid value for protocol: {name}"
    );
    Ok(())
}

fn proxy_defaults(entry: &Value) -> Result<(), String> {
    let (name, sink) = (entry.text("Name"), entry.text("AccessLogs.Type"));
    require!(name == kind::GLOBAL, "invalid name ({name:?}), only \"global\" is supported");
    require!(["", "stdout", "stderr", "file"].contains(&sink), "invalid access log type: {sink}");
    require!(
        (sink == "file") == entry.has("AccessLogs.Path"),
        "AccessLogs needs a Path if its Type is \"file\", and only then"
    );
    protocol(entry.text("Config.protocol"))
}

fn mesh(entry: &Value) -> Result<(), String> {
    for (path, direction) in [("TLS.Incoming", "incoming"), ("TLS.Outgoing", "outgoing")] {
        tls_versions(entry.at(path))
            .map_err(|why| format!("error in {direction} TLS configuration: {why}"))?;
    }
    for (name, actions) in [
        ("HeadersWithUnderscoresAction", &["ALLOW", "REJECT_REQUEST", "DROP_HEADER"][..]),
        (
            "PathWithEscapedSlashesAction",
            &[
                "IMPLEMENTATION_SPECIFIC_DEFAULT",
                "KEEP_UNCHANGED",
                "REJECT_REQUEST",
                "UNESCAPE_AND_REDIRECT",
                "UNESCAPE_AND_FORWARD",
            ],
        ),
    ] {
        let action = entry.at("HTTP.Incoming.RequestNormalization").text(name);
        require!(
            action.is_empty() || actions.contains(&action),
            "{name} must be one of {}",
            actions.join(", ")
        );
    }
    Ok(())
}

pub(super) fn tls_versions(tls: &Value) -> Result<(), String> {
    const VERSIONS: [&str; 5] = ["TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3"];
    for version in [tls.text("TLSMinVersion"), tls.text("TLSMaxVersion")] {
        require!(
            version.is_empty() || VERSIONS.contains(&version),
            "no matching TLS version found for {version}, please specify one of [{}]",
            VERSIONS.join(", ")
        );
    }
    Ok(())
}

fn exports(entry: &Value) -> Result<(), String> {
    require!(entry.text("Name") == "default", "exported-services Name must be \"default\"");
    for (at, service) in entry.list("Services").iter().enumerate() {
        require!(service.has("Name"), "Services[{at}]: service name cannot be empty");
        require!(service.has("Consumers"), "Services[{at}]: must have at least one consumer");
    }
    Ok(())
}

fn intentions(entry: &Value) -> Result<(), String> {
    whole_name(entry)?;
    require!(entry.has("Sources"), "At least one source is required");
    let mut seen = BTreeSet::new();
    for (at, it) in entry.list("Sources").iter().enumerate() {
        source(it, entry.text("Name")).map_err(|why| format!("Sources[{at}].{why}"))?;
        let name = it.text("Name");
        require!(
            seen.insert(format!("{}/{name}", it.text("Peer"))),
            "Sources[{at}] defines {name:?} more than once"
        );
    }
    Ok(())
}

fn whole_name(named: &Value) -> Result<(), String> {
    let name = named.text("Name");
    require!(!name.is_empty(), "Name is required");
    require!(
        name == WILDCARD || !name.contains('*'),
        "Name: wildcard character '*' cannot be used with partial values"
    );
    Ok(())
}

fn source(source: &Value, destination: &str) -> Result<(), String> {
    whole_name(source)?;
    require!(source.text("Type") == "consul", "Type must be set to 'consul'");
    require!(!source.has("SamenessGroup"), "SamenessGroup: {NO_SAMENESS}");
    if !source.has("Permissions") {
        return action(source);
    }
    require!(!source.has("Action"), "Action must be omitted if Permissions are specified");
    require!(destination != WILDCARD, "Permissions need a destination that is not a wildcard");
    for (at, permission) in source.list("Permissions").iter().enumerate() {
        action(permission).map_err(|why| format!("Permissions[{at}].{why}"))?;
        require!(
            permission.has("HTTP"),
            "Permissions[{at}].HTTP needs a path, a header or a method"
        );
        routing::http_match(permission.at("HTTP"), &format!("Permissions[{at}].HTTP"), '.')?;
    }
    Ok(())
}

fn action(rule: &Value) -> Result<(), String> {
    require!(
        ["allow", "deny"].contains(&rule.text("Action")),
        "Action must be set to 'allow' or 'deny'"
    );
    Ok(())
}
