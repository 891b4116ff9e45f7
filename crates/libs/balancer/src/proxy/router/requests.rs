//! Prepares the HTTP requests that a `Session` routes. They are forwarded without a `Via` entry.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use hyper::header::{HOST, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, Uri, Version};

use super::{Backend, Choice, Session};
use crate::LoadBalancer;
use crate::proxy::connection::Client;
use crate::proxy::head::forwarded::origin;
use crate::proxy::head::prepare::{InstanceHost, Route, is_grpc, prepare_head, prepare_http2};
use crate::proxy::refusal::Refusal;
use crate::proxy::upload::RequestBody;

/// Asks the session for a backend, and prepares the request for that backend. `settings` are the
/// settings of the listener.
pub(in crate::proxy) fn prepare(
    session: Rc<dyn Session>,
    settings: &LoadBalancer,
    parts: &mut Parts,
    client: &Client,
) -> Result<(Arc<Backend>, Route), Refusal> {
    let is_grpc = parts.version == Version::HTTP_2 && is_grpc(&parts.headers);
    let info = if session.names_client() {
        Some(client.info(settings))
    } else {
        None
    };
    let upgrade = prepare_head(parts, info.as_ref())?;
    let origin = match info {
        Some(info) => origin(&parts.headers, info.address, |proxy| settings.trusts(proxy)),
        None => client.address.ip().to_canonical(),
    };
    let Choice {
        backend,
        key,
        exchange,
        retries,
    } = session.route(Some(parts), origin)?;
    parts.version = Version::HTTP_11;
    let wants_http2 = is_grpc || backend.is_http2;
    if wants_http2 && upgrade.is_none() {
        prepare_http2(parts, backend.rules.instance_tls.is_some())?;
    }
    let route = Route {
        service: backend.service.clone(),
        key,
        upgrade,
        exchange: Some(exchange),
        retries,
        host: InstanceHost::of(&backend),
        pin: None,
        is_mesh: true,
    };
    Ok((backend, route))
}

/// Replaces the host of a request with the name or the address of its instance. Returns `None` if
/// the host is left unchanged.
pub(in crate::proxy) fn rewrite_host(
    request: &mut Request<RequestBody>,
    wanted: InstanceHost,
    address: &str,
) -> Option<()> {
    let is_name = |host: &&str| !host.starts_with('[') && host.parse::<IpAddr>().is_err();
    let host = match wanted {
        InstanceHost::OfRequest => return None,
        InstanceHost::Name => address
            .rsplit_once(':')
            .map(|(host, _)| host)
            .filter(is_name)?,
        InstanceHost::Address => address,
    };
    let mut uri = request.uri().clone().into_parts();
    match &mut uri.authority {
        Some(authority) => *authority = host.parse().ok()?,
        None => {
            let value = HeaderValue::from_str(host).ok()?;
            request.headers_mut().insert(HOST, value);
        }
    }
    *request.uri_mut() = Uri::from_parts(uri).ok()?;
    Some(())
}
