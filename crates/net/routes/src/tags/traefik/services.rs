//! Traefik's services: how to talk to the instances that have these tags.
//!
//! Source: Traefik 3.7, "Service" for HTTP and for TCP.

use std::time::Duration;

use super::names::{Protocol, normalized};
use super::options::Options;
use crate::model::{
    Action, BackendKey, Forward, HostHeader, InstanceProtocol, Problem, ProxyProtocol, SameSite,
    StickyCookie, is_token,
};
use crate::tags::reader::{Reader, is_host_name};

/// # Errors
/// The problem that closes the routes to this service.
pub(super) fn read(
    reader: &Reader<'_>,
    protocol: Protocol,
    name: &str,
    mut options: Options<'_>,
    mut backend: BackendKey,
) -> Result<Action, Problem> {
    options.refuse(&[
        "failover",
        "highestrandomweight",
        "middlewares",
        "mirroring",
        "weighted",
    ])?;
    let mut balancer = options.take_below("loadbalancer");
    options.finish()?;
    // A tag must not lead to an address outside the catalog, and a transport has TLS options.
    balancer.refuse(&["server.url", "server.address", "serverstransport"])?;
    balancer.skip(reader, name, &UNSUPPORTED);
    // A sidecar has a port of its own.
    backend.port = balancer.port("server.port")?.filter(|_| !backend.is_mesh);
    let sticky = match protocol {
        Protocol::Http => {
            read_http(&mut balancer, &mut backend)?;
            sticky_cookie(name, balancer.take_below("sticky"))?
        }
        Protocol::Tcp => {
            read_tcp(&mut balancer, &mut backend)?;
            None
        }
    };
    balancer.finish()?;
    Ok(Action::Forward(Forward {
        sticky,
        ..Forward::to(backend)
    }))
}

fn read_http(balancer: &mut Options<'_>, backend: &mut BackendKey) -> Result<(), Problem> {
    let scheme = balancer.parsed("server.scheme", "http, https or h2c", |text| match text {
        "http" => Some(InstanceProtocol::Http),
        "https" => Some(InstanceProtocol::Https),
        "h2c" => Some(InstanceProtocol::H2c),
        _ => None,
    })?;
    backend.protocol = scheme.unwrap_or_default();
    if balancer.optional_flag("passhostheader")? == Some(false) {
        backend.host = HostHeader::Instance;
    }
    Ok(())
}

fn read_tcp(balancer: &mut Options<'_>, backend: &mut BackendKey) -> Result<(), Problem> {
    if balancer.flag("server.tls")? {
        backend.protocol = InstanceProtocol::Https;
    }
    let usual = balancer.flag("proxyprotocol")?.then_some(ProxyProtocol::V2);
    let version = balancer.parsed("proxyprotocol.version", "1 or 2", |text| match text {
        "1" => Some(ProxyProtocol::V1),
        "2" => Some(ProxyProtocol::V2),
        _ => None,
    })?;
    backend.proxy_protocol = version.or(usual);
    Ok(())
}

fn sticky_cookie(service: &str, mut sticky: Options<'_>) -> Result<Option<StickyCookie>, Problem> {
    let mut cookie = sticky.take_below("cookie");
    let has_cookie = !cookie.is_empty();
    let switches = [sticky.optional_flag("")?, cookie.optional_flag("")?];
    sticky.finish()?;
    if !has_cookie || switches.contains(&Some(false)) {
        return Ok(None);
    }
    let text =
        |is_valid: fn(&str) -> bool| move |text: &str| is_valid(text).then(|| text.to_owned());
    let is_path = |path: &str| {
        path.starts_with('/')
            && path
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b';')
    };
    let same_site = |text: &str| match text.to_ascii_lowercase().as_str() {
        "none" => Some(SameSite::None),
        "lax" => Some(SameSite::Lax),
        "strict" => Some(SameSite::Strict),
        _ => None,
    };
    let usual_name = || {
        format!(
            "_{}",
            normalized(service).replace(|letter: char| !letter.is_ascii(), "")
        )
    };
    let read = StickyCookie {
        name: cookie
            .parsed("name", "one word", text(is_token))?
            .unwrap_or_else(usual_name),
        is_secure: cookie.flag("secure")?,
        is_http_only: cookie.flag("httponly")?,
        same_site: cookie.parsed("samesite", "none, lax or strict", same_site)?,
        max_age: cookie
            .number("maxage")?
            .filter(|seconds| *seconds > 0)
            .map(Duration::from_secs),
        path: cookie.parsed("path", "a path", text(is_path))?,
        domain: cookie.parsed("domain", "a host name", text(is_host_name))?,
    };
    cookie.finish().map(|()| Some(read))
}

/// The catalog's checks and the balancer's own settings do these jobs.
const UNSUPPORTED: [&str; 7] = [
    "healthcheck",
    "passivehealthcheck",
    "responseforwarding",
    "server.preservepath",
    "server.weight",
    "strategy",
    "terminationdelay",
];
