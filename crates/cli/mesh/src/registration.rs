//! Finds the registration of a proxy, or makes one from the flags of a command.
//!
//! `find_proxy` searches the agent's services. `of_built_in` builds a service definition for
//! `connect proxy`, and `of_envoy_gateway` builds one for `connect envoy`.

use std::collections::BTreeMap;

use serde_json::json;
use tribune_api::agent::{AgentService, CheckDefinition, ServiceDefinition};
use tribune_api::duration::GoDuration;
use tribune_api::proxy::{ConnectProxy, Upstream};
use tribune_api::service::ServiceAddress;
use tribune_cli_base::{Failure, Parsed, failed};
use tribune_mesh_model::ProxyKind;
use tribune_mesh_model::settings::{Binding, ProxyConfig};
use tribune_ordering::CollectOrdered as _;

use crate::{Agent, link};

/// A query parameter that makes the agent ask a server for the token's permissions instead of using
/// its cache. The user may have just fixed those permissions.
pub(crate) const CURRENT_PERMISSIONS: (&str, &str) = ("consistent", "true");

const CHECK_INTERVAL: GoDuration = GoDuration::from_secs(10);

/// How a command names one of its agent's proxies.
#[derive(Clone, Copy)]
pub(crate) enum ProxySelector<'a> {
    /// The sidecar of the service with this id.
    SidecarOf(&'a str),
    GatewayNamed(&'a str),
    GatewayOfKind(ProxyKind),
}

/// Returns the id of the one proxy on the agent that `selector` matches.
pub(crate) fn find_proxy(agent: &Agent, selector: ProxySelector<'_>) -> Result<String, Failure> {
    let services: BTreeMap<String, AgentService> = agent
        .get("/v1/agent/services", "", &[CURRENT_PERMISSIONS])
        .map_err(failed("Error reading the agent's services"))?;
    let (what, name) = match selector {
        ProxySelector::SidecarOf(id) => ("sidecar proxy", id),
        ProxySelector::GatewayNamed(name) => ("gateway", name),
        ProxySelector::GatewayOfKind(kind) => ("gateway", kind.into()),
    };
    let mut matching = services.into_iter().filter(|(_, service)| {
        let is_proxy = !service.kind.is_empty();
        is_proxy && selected_field(selector, service).eq_ignore_ascii_case(name)
    });
    match (matching.next(), matching.next()) {
        (Some((id, _)), None) => Ok(id),
        (None, _) => Err(Failure::text(format!(
            "No {what} registered for {name}, or the token may not read it"
        ))),
        (Some(_), Some(_)) => Err(Failure::text(format!(
            "More than one {what} is registered for {name}: choose one with -proxy-id"
        ))),
    }
}

/// Returns the field of `service` that is compared with the id, name or kind in `selector`.
fn selected_field<'a>(selector: ProxySelector<'_>, service: &'a AgentService) -> &'a str {
    match selector {
        ProxySelector::SidecarOf(_) => service
            .proxy
            .as_ref()
            .map_or("", |proxy| &proxy.destination_service_id),
        ProxySelector::GatewayNamed(_) => &service.service,
        ProxySelector::GatewayOfKind(_) => &service.kind,
    }
}

pub(crate) fn gateway_kind(flag: &str) -> Result<ProxyKind, Failure> {
    match flag {
        "ingress" => Ok(ProxyKind::IngressGateway),
        "terminating" => Ok(ProxyKind::TerminatingGateway),
        _ => Err(unknown_gateway(flag)),
    }
}

pub(crate) fn unknown_gateway(flag: &str) -> Failure {
    Failure::text(format!(
        "-gateway={flag}: Tribune has only ingress and terminating gateways"
    ))
}

/// Builds the service definition of a built-in proxy from the flags of `connect proxy`.
pub(crate) fn of_built_in(name: &str, flags: &Parsed) -> Result<ServiceDefinition, Failure> {
    let listen = flags
        .given("listen")
        .map(|text| address("listen", text))
        .transpose()?;
    let (kind, proxy_name, proxy) = match flags.given("gateway") {
        None => (
            ProxyKind::Sidecar,
            format!("{name}-proxy"),
            sidecar(name, flags)?,
        ),
        Some("terminating") if listen.is_none() => {
            return Err(Failure::text(
                "A terminating gateway needs -listen, such as :8443",
            ));
        }
        Some(kind) => (
            gateway_kind(kind)?,
            name.to_owned(),
            ConnectProxy::default(),
        ),
    };
    let suffix = flags
        .given("register-id")
        .map(|suffix| format!("-{suffix}"))
        .unwrap_or_default();
    let mut service = ServiceDefinition {
        kind: kind.to_string(),
        id: proxy_name.clone() + &suffix,
        name: proxy_name,
        proxy: Some(proxy),
        ..ServiceDefinition::default()
    };
    if let Some((host, port)) = listen {
        service.address = without_wildcard(host).to_owned();
        service.port = port.into();
        service.check = Some(listening_check("Proxy", host, port));
    }
    Ok(service)
}

fn sidecar(name: &str, flags: &Parsed) -> Result<ConnectProxy, Failure> {
    let upstreams = flags.list("upstream").iter().map(|text| upstream(text));
    let upstreams = upstreams.collect::<Result<Vec<_>, _>>()?;
    let (host, port) = match (flags.given("listen"), flags.given("service-addr")) {
        (Some(_), Some(text)) => address("service-addr", text)?,
        // A proxy that only calls upstreams has no local service to forward to.
        (None, None) if !upstreams.is_empty() && !flags.bool("register") => ("", 0),
        _ => {
            return Err(Failure::text(
                "Give both -listen and -service-addr, or only -upstream without -register",
            ));
        }
    };
    Ok(ConnectProxy {
        destination_service_name: name.to_owned(),
        upstreams: Some(upstreams),
        local_service_address: host.to_owned(),
        local_service_port: port.into(),
        ..ConnectProxy::default()
    })
}

/// Parses the value of `-upstream`: `NAME:PORT` or `NAME:HOST:PORT`. A name that ends in `.query`
/// refers to a prepared query.
fn upstream(text: &str) -> Result<Upstream, Failure> {
    let (name, local) = text.split_once(':').unwrap_or(("", text));
    let (host, port) = match address("upstream", local) {
        Ok(address) if !name.is_empty() => address,
        _ => {
            return Err(Failure::text(format!(
                "-upstream={text}: give a service and a port, such as db:9191"
            )));
        }
    };
    let (name, kind) = match name.strip_suffix(".query") {
        Some(query) => (query, "prepared_query"),
        None => (name.trim_end_matches(".service"), "service"),
    };
    Ok(Upstream {
        destination_type: kind.to_owned(),
        destination_name: name.to_owned(),
        local_bind_address: host.to_owned(),
        local_bind_port: port.into(),
        ..Upstream::default()
    })
}

/// Builds the service definition of a gateway from the flags of `connect envoy`.
pub(crate) fn of_envoy_gateway(
    kind: ProxyKind,
    id: Option<&str>,
    flags: &Parsed,
) -> Result<ServiceDefinition, Failure> {
    let name = flags.given("service").unwrap_or(kind.into());
    let advertised = binding("address", flags.given("address").unwrap_or(":8443"))?;
    let mut bindings = Vec::new();
    for text in flags.list("bind-address") {
        let (binding_name, value) = text.split_once('=').unwrap_or(("default", text));
        bindings.push((binding_name.to_owned(), binding("bind-address", value)?));
    }
    let checked_address = bindings.first().map_or(&advertised, |(_, binding)| binding);
    let mut check = listening_check(kind.into(), &checked_address.address, checked_address.port);
    if let Some(time) = flags.given("deregister-after-critical") {
        check.deregister_critical_service_after =
            time.parse().map_err(failed("-deregister-after-critical"))?;
    }
    let mut service = ServiceDefinition {
        kind: kind.to_string(),
        id: id.unwrap_or(name).to_owned(),
        name: name.to_owned(),
        address: advertised.address,
        port: advertised.port.into(),
        check: Some(check),
        ..ServiceDefinition::default()
    };
    if let Some(text) = flags.given("wan-address") {
        let Binding { address, port } = binding("wan-address", text)?;
        let wan = ServiceAddress {
            address,
            port: port.into(),
        };
        service
            .tagged_addresses
            .get_or_insert_default()
            .insert("wan".to_owned(), wan);
    }
    if !bindings.is_empty() {
        let gateway_bindings = bindings.into_iter().collect_map();
        let config = ProxyConfig {
            gateway_bindings,
            gateway_no_default_bind: true,
            ..ProxyConfig::default()
        };
        let config = json!(config).as_object().cloned();
        service.proxy = Some(ConnectProxy {
            config,
            ..ConnectProxy::default()
        });
    }
    Ok(service)
}

/// Parses the value of a flag as an address and a port, after expanding any address template in it.
fn binding(flag: &str, text: &str) -> Result<Binding, Failure> {
    let text = tribune_config::expand_address(text).map_err(failed(&format!("-{flag}")))?;
    address(flag, &text).map(|(host, port)| Binding {
        address: host.to_owned(),
        port,
    })
}

fn listening_check(subject: &str, host: &str, port: u16) -> CheckDefinition {
    CheckDefinition {
        name: format!("{subject} listening"),
        tcp: link::joined(without_wildcard(host), port.into()),
        interval: CHECK_INTERVAL,
        ..CheckDefinition::default()
    }
}

/// Returns an empty host for `0.0.0.0`, which can be listened on, but not connected to.
fn without_wildcard(host: &str) -> &str {
    if host == "0.0.0.0" { "" } else { host }
}

/// Parses the value of a flag as `HOST:PORT` or `PORT`. The host is empty if only a port is given.
pub(crate) fn address<'a>(flag: &str, text: &'a str) -> Result<(&'a str, u16), Failure> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    let host = if host == "localhost" {
        "127.0.0.1"
    } else {
        host.trim_matches(['[', ']'])
    };
    match port.parse() {
        Ok(port @ 1..) => Ok((host, port)),
        _ => Err(Failure::text(format!(
            "-{flag}={text}: give a port, or an address and a port"
        ))),
    }
}
