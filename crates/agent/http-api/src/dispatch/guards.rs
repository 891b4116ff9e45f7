//! The checks of a request that need no token: blocked paths, addresses, methods and parameters.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use hyper::header::ALLOW;
use hyper::{Method, StatusCode};
use tribune_api::messages;
use tribune_config::runtime::ListenAddress;
use tribune_http_server::Reply;
use tribune_http_server::mux::clean;
use tribune_http_server::params::decode_percent;
use tribune_http_server::reply::TYPE_JSON_UTF8;

use crate::dispatch::unknown_params;
use crate::route::{Action, Route};
use crate::{Api, Call, HttpError};

/// The handler of a request, or the reply if the request is not allowed.
pub fn action(
    api: &Api,
    route: &Route,
    path: &str,
    call: &mut Call,
) -> Result<&'static Action, Box<Reply>> {
    let forbidden =
        |text: &'static str| Err(Box::new(HttpError::new(StatusCode::FORBIDDEN, text).into()));
    if is_blocked(api, route, path, call) {
        return forbidden(messages::ENDPOINT_BLOCKED);
    }
    if api.config.security.is_hardened && !call.params.get("token").is_empty() {
        return forbidden(
            "a hardened agent does not accept a token in the URL: use X-Consul-Token",
        );
    }
    let writes = !matches!(call.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if writes && !may_write(api, call.transfer.client) {
        return forbidden(messages::ACCESS_RESTRICTED);
    }
    if call.method == Method::OPTIONS {
        let reply = Reply::bytes(StatusCode::OK, TYPE_JSON_UTF8, Bytes::new());
        return Err(reply.with_text(ALLOW, &route.allow()).into());
    }
    // Monitors ask this way whether the UI is up. The HTTP library leaves the body out.
    if call.method == Method::HEAD && route.pattern == crate::route::UI_PATTERN {
        call.method = Method::GET;
    }
    let action = route.action(&call.method).ok_or_else(|| {
        let text = messages::method_not_allowed(call.method.as_str());
        let reply = Reply::text(StatusCode::METHOD_NOT_ALLOWED, text);
        Box::new(reply.with_text(ALLOW, &route.allow()))
    })?;
    unknown_params::check(route.pattern, call).map_err(|error| Box::new(error.into()))?;
    Ok(action)
}

/// True if `client` may write. An IPv4 address may be mapped to IPv6.
pub fn may_write(api: &Api, client: IpAddr) -> bool {
    let from = &api.config.http.allow_write_from;
    let is_listed = |address: IpAddr| from.iter().any(|network| network.contains(&address));
    // At `0.0.0.0`, a client of `localhost` comes from either loopback address.
    let is_localhost = client == Ipv6Addr::LOCALHOST && is_at_wildcard(api);
    from.is_empty()
        || is_listed(client.to_canonical())
        || is_localhost && is_listed(Ipv4Addr::LOCALHOST.into())
}

fn is_at_wildcard(api: &Api) -> bool {
    let network = &api.config.network;
    network.http.iter().chain(&network.https).any(|address| {
        matches!(address, ListenAddress::Tcp(address) if address.ip() == Ipv4Addr::UNSPECIFIED)
    })
}

/// True if `block_endpoints` has the path, raw or cleaned: handlers remove dots and empty
/// segments from the rest of the path, and some take it from `name`.
fn is_blocked(api: &Api, route: &Route, path: &str, call: &Call) -> bool {
    let blocked = &api.config.http.block_endpoints;
    if blocked.is_empty() {
        return false;
    }
    let path = decode_percent(path.as_bytes()).unwrap_or_default();
    let rest = if call.rest.is_empty() {
        call.params.get("name").as_bytes()
    } else {
        &call.rest
    };
    let rest = String::from_utf8_lossy(&clean(rest)).into_owned();
    let understood = format!("{}{}", route.pattern, rest.trim_start_matches('/'));
    let names =
        |ban: &String| path.starts_with(ban.as_bytes()) || understood.starts_with(ban.as_str());
    blocked.iter().any(names)
}
