//! Reads the tags below `traefik.http.services` and `traefik.tcp.services`, which say how to call
//! the instances that have those tags.
//!
//! `Options` is the set of tags below one key. Reading an option removes it from the set, and
//! `finish` fails if any is left. `refuse` fails on the given options, and `skip` only warns.
//!
//! Source: Traefik 3.7, "Service" for HTTP and for TCP.

use std::sync::Arc;
use std::time::Duration;

use super::names::{Protocol, name_and_provider, normalized};
use super::options::Options;
use crate::model::{
    Action, BackendKey, CallOptions, Forward, HostHeader, InstanceProtocol, Problem, ProxyProtocol,
    SameSite, StickyCookie, is_token,
};
use crate::tags::reader::{Reader, is_host_name, shortened};

/// Reads one Traefik service, and returns the action that forwards to it.
///
/// # Errors
/// Fails if an option is invalid, or is unsupported and too important to ignore (such as
/// `mirroring`). The routes to this service then answer 503.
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
    // A tag must not send traffic to an address outside the catalog.
    balancer.refuse(&["server.url", "server.address"])?;
    backend.call_options = transport(reader, &mut balancer)?;
    backend.weight = balancer.parsed("server.weight", "a number up to 1000000", |text| {
        text.parse().ok().filter(|weight| *weight <= WEIGHT_MAX)
    })?;
    balancer.skip(reader, name, &IGNORED_OPTIONS);
    let port = balancer.port("server.port")?;
    // An instance in the mesh is reached at its sidecar's port, so the tag's port does not apply.
    backend.port = if backend.is_mesh { None } else { port };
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

/// Returns the entry of the setting `transports` that the option `serversTransport` names.
fn transport(
    reader: &Reader<'_>,
    balancer: &mut Options<'_>,
) -> Result<Option<Arc<CallOptions>>, Problem> {
    let named = balancer.text("serverstransport")?.map(name_and_provider);
    let Some((name, _provider)) = named else {
        return Ok(None);
    };
    match reader.transports.get(name) {
        Some(options) => Ok(Some(options.clone())),
        None if name == "default" => Ok(None),
        None => Err(Problem::UnknownSettingEntry {
            setting: "transports",
            name: shortened(name),
        }),
    }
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
    let default_version = balancer.flag("proxyprotocol")?.then_some(ProxyProtocol::V2);
    let version = balancer.parsed("proxyprotocol.version", "1 or 2", |text| match text {
        "1" => Some(ProxyProtocol::V1),
        "2" => Some(ProxyProtocol::V2),
        _ => None,
    })?;
    backend.proxy_protocol = version.or(default_version);
    Ok(())
}

/// Reads the cookie that keeps a client on one instance. Returns `None` if there is to be none.
fn sticky_cookie(service: &str, mut sticky: Options<'_>) -> Result<Option<StickyCookie>, Problem> {
    let mut cookie = sticky.take_below("cookie");
    // As in Traefik, `sticky=true` alone sets no cookie: there must be a tag under `sticky.cookie`.
    // Test for such a tag first, because reading an option below removes it from `cookie`.
    let has_cookie = !cookie.is_empty();
    // The tags `sticky=false` and `sticky.cookie=false` turn the cookie off. Nothing follows
    // `sticky` or `cookie` in their keys, so they are read as the option `""`.
    // Traefik also accepts `sticky` without a value.
    let sticky_flag = sticky.optional_flag("").unwrap_or_default();
    let cookie_flag = cookie.optional_flag("")?;
    sticky.finish()?;
    let is_turned_off = sticky_flag == Some(false) || cookie_flag == Some(false);
    if !has_cookie || is_turned_off {
        // No sticky cookie will be set. Options such as `sticky.cookie.name` then have no effect,
        // so they are not validated.
        return Ok(None);
    }

    let sticky_cookie = StickyCookie {
        name: cookie
            .parsed("name", "one word", |text| owned_if(text, is_token))?
            .unwrap_or_else(|| default_cookie_name(service)),
        is_secure: cookie.flag("secure")?,
        is_http_only: cookie.flag("httponly")?,
        same_site: cookie.parsed("samesite", "none, lax or strict", parse_same_site)?,
        max_age: cookie.number("maxage")?.and_then(cookie_lifetime),
        path: cookie.parsed("path", "a path", |text| owned_if(text, is_cookie_path))?,
        domain: cookie.parsed("domain", "a host name", |text| owned_if(text, is_host_name))?,
    };
    cookie.finish()?;
    Ok(Some(sticky_cookie))
}

/// Converts a `maxAge`. With zero, the cookie lasts for the browser's session. With a negative
/// number, it expires at once.
fn cookie_lifetime(max_age_s: i64) -> Option<Duration> {
    if max_age_s == 0 {
        return None;
    }
    Some(Duration::from_secs(max_age_s.max(0).unsigned_abs()))
}

fn owned_if(text: &str, is_valid: fn(&str) -> bool) -> Option<String> {
    is_valid(text).then(|| text.to_owned())
}

fn is_cookie_path(path: &str) -> bool {
    path.starts_with('/')
        && path
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b';')
}

fn parse_same_site(text: &str) -> Option<SameSite> {
    match text.to_ascii_lowercase().as_str() {
        "none" => Some(SameSite::None),
        "lax" => Some(SameSite::Lax),
        "strict" => Some(SameSite::Strict),
        _ => None,
    }
}

fn default_cookie_name(service: &str) -> String {
    let name = normalized(service).replace(|character: char| !character.is_ascii(), "");
    format!("_{name}")
}

/// The highest `server.weight`, so that the sum over all instances cannot overflow.
const WEIGHT_MAX: u32 = 1_000_000;

/// Options of `loadBalancer` that are ignored with a warning. In Tribune, the catalog's health
/// checks and the balancer's own settings control these things.
const IGNORED_OPTIONS: [&str; 6] = [
    "healthcheck",
    "passivehealthcheck",
    "responseforwarding",
    "server.preservepath",
    "strategy",
    "terminationdelay",
];
