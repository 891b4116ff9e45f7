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

/// Returns the action for a request's method. The error holds the reply for a request that must not
/// reach a handler: a refusal, or the response to `OPTIONS`.
pub fn action(
    api: &Api,
    route: &Route,
    path: &str,
    call: &mut Call,
) -> Result<&'static Action, Box<Reply>> {
    if is_blocked(api, route, path, call) {
        return Err(forbidden(messages::ENDPOINT_BLOCKED));
    }
    if api.config.security.is_hardened && !call.params.get("token").is_empty() {
        return Err(forbidden(
            "a hardened agent does not accept a token in the URL: use X-Consul-Token",
        ));
    }
    let is_write = !matches!(call.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if is_write && !may_write(api, call.transfer.client) {
        return Err(forbidden(messages::ACCESS_RESTRICTED));
    }

    if call.method == Method::OPTIONS {
        let reply = Reply::bytes(StatusCode::OK, TYPE_JSON_UTF8, Bytes::new());
        return Err(reply.with_text(ALLOW, &route.allow()).into());
    }
    // Monitoring tools use HEAD to check that the UI is up. hyper omits the body of the response.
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

fn forbidden(message: &'static str) -> Box<Reply> {
    Box::new(HttpError::new(StatusCode::FORBIDDEN, message).into())
}

/// Returns true if `allow_write_http_from` lets `client` write. An IPv4 address that is mapped to
/// IPv6 counts as the IPv4 address.
pub fn may_write(api: &Api, client: IpAddr) -> bool {
    let allowed = &api.config.http.allow_write_from;
    let is_listed = |address: IpAddr| allowed.iter().any(|network| network.contains(&address));
    if allowed.is_empty() || is_listed(client.to_canonical()) {
        return true;
    }
    // A listener that is configured for `0.0.0.0` may be bound to `::`, and then accepts IPv6 too.
    // A client of `localhost` may thus connect from `::1` as well as from `127.0.0.1`, so the entry
    // for `127.0.0.1` covers both.
    client == Ipv6Addr::LOCALHOST
        && listens_on_all_ipv4(api)
        && is_listed(Ipv4Addr::LOCALHOST.into())
}

fn listens_on_all_ipv4(api: &Api) -> bool {
    let network = &api.config.network;
    network.http.iter().chain(&network.https).any(|address| {
        matches!(address, ListenAddress::Tcp(address) if address.ip() == Ipv4Addr::UNSPECIFIED)
    })
}

/// Returns true if `block_endpoints` matches the path, either as it was sent or as the handler will
/// understand it.
fn is_blocked(api: &Api, route: &Route, path: &str, call: &Call) -> bool {
    let blocked = &api.config.http.block_endpoints;
    if blocked.is_empty() {
        return false;
    }
    let sent_path = decode_percent(path.as_bytes()).unwrap_or_default();
    let effective_path = effective_path(route, call);
    blocked.iter().any(|prefix| {
        sent_path.starts_with(prefix.as_bytes()) || effective_path.starts_with(prefix.as_str())
    })
}

/// Returns a request's path as its handler will understand it.
///
/// This can differ from the sent path in the part after the route's prefix, such as the key after
/// `/v1/kv/`. Handlers remove dot segments and empty segments from that part, and some read it from
/// the `name` parameter instead.
fn effective_path(route: &Route, call: &Call) -> String {
    let raw_suffix = if call.rest.is_empty() {
        call.params.get("name").as_bytes()
    } else {
        &call.rest
    };
    let suffix = String::from_utf8_lossy(&clean(raw_suffix)).into_owned();
    format!("{}{}", route.pattern, suffix.trim_start_matches('/'))
}
