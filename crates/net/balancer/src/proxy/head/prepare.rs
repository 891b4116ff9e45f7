//! Finds out where a request goes, and makes its head ready for an instance.

use std::rc::Rc;
use std::sync::Arc;

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Request, StatusCode, Uri, Version};

use super::forwarded::{ClientInfo, origin};
use super::headers::prepare_request;
use crate::proxy::connection::Client;
use crate::proxy::refusal::Refusal;
use crate::proxy::router::{Backend, Exchange, RetryPolicy};
use crate::proxy::rules::Rules;
use crate::proxy::services::Service;
use crate::selection::Policy;

/// Where a request goes.
pub struct Route {
    pub service: Arc<Service>,
    /// Requests with the same one go to the same instance.
    pub key: u64,
    /// Set if the client wants another protocol.
    pub upgrade: Option<OnUpgrade>,
    /// None without a router.
    pub exchange: Option<Rc<dyn Exchange>>,
    pub retries: Option<Arc<RetryPolicy>>,
    pub host: InstanceHost,
    /// The instance that gets the request if it can take one.
    pub pin: Option<u64>,
    /// True if failures get the statuses that Envoy gives.
    pub is_mesh: bool,
}

/// What an instance gets as `Host`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InstanceHost {
    OfRequest,
    /// Its own host name, if it has one.
    Name,
    /// Its address and port.
    Address,
}

impl Route {
    pub fn to(service: Arc<Service>) -> Route {
        Route {
            service,
            key: 0,
            upgrade: None,
            exchange: None,
            retries: None,
            host: InstanceHost::OfRequest,
            pin: None,
            is_mesh: false,
        }
    }
}

impl InstanceHost {
    pub fn of(backend: &Backend) -> InstanceHost {
        match (backend.sends_address_as_host, backend.rewrites_host) {
            (true, _) => InstanceHost::Address,
            (false, true) => InstanceHost::Name,
            (false, false) => InstanceHost::OfRequest,
        }
    }
}

/// For a balancer without a router.
pub fn prepare(rules: &Rules, parts: &mut Parts, client: &Client) -> Result<Route, Refusal> {
    let settings = &rules.settings;
    let version = parts.version;
    let info = client.info(settings);
    let upgrade = prepare_head(parts, Some(&info))?;
    let header = |name: &str| parts.headers.get(name)?.to_str().ok().map(str::to_owned);
    let key = match settings.policy {
        Policy::Hash => {
            let origin = origin(&parts.headers, info.address, |proxy| settings.trusts(proxy));
            settings.hash_on.hash(origin, header)
        }
        _ => 0,
    };
    let service = rules.service_of(parts)?;
    add_hop(&service, parts)?;
    if version == Version::HTTP_2 && is_grpc(&parts.headers) {
        prepare_http2(parts, rules.instance_tls.is_some())?;
    }
    Ok(Route {
        key,
        upgrade,
        ..Route::to(service)
    })
}

/// Names this balancer in `Via`, and makes the request one of HTTP/1.1.
#[inline]
pub fn add_hop(service: &Service, parts: &mut Parts) -> Result<(), Refusal> {
    if !service.via.add(&mut parts.headers, parts.version) {
        let text = format!(
            "request loop detected: an instance of {} sent it back, \
                            or is this load balancer",
            service.name
        );
        return Err(Refusal::new(StatusCode::LOOP_DETECTED, text));
    }
    if parts.headers.get(HOST).is_some_and(HeaderValue::is_empty) {
        // An old client. Some servers refuse an empty name.
        if let Ok(name) = HeaderValue::try_from(&service.name) {
            parts.headers.insert(HOST, name);
        }
    }
    parts.version = Version::HTTP_11;
    Ok(())
}

/// Cleans the head of a request. Returns its upgrade, if the client wants another protocol.
pub fn prepare_head(
    parts: &mut Parts,
    client: Option<&ClientInfo<'_>>,
) -> Result<Option<OnUpgrade>, Refusal> {
    let upgrades = prepare_request(parts, client)?;
    Ok(upgrades.then(|| {
        let mut request = Request::new(());
        *request.extensions_mut() = std::mem::take(&mut parts.extensions);
        hyper::upgrade::on(request)
    }))
}

/// Names the scheme and the host as HTTP/2 does.
///
/// Source: RFC 9113, section 8.3.1.
pub fn prepare_http2(parts: &mut Parts, has_tls: bool) -> Result<(), Refusal> {
    let host = parts.headers.remove(HOST);
    let uri = Uri::builder()
        .scheme(if has_tls { "https" } else { "http" })
        .authority(host.as_ref().map_or(&b""[..], HeaderValue::as_bytes))
        .path_and_query(parts.uri.path_and_query().map_or("/", |path| path.as_str()));
    let invalid = |_| {
        Refusal::new(
            StatusCode::BAD_REQUEST,
            "the host of the request is invalid",
        )
    };
    parts.uri = uri.build().map_err(invalid)?;
    parts.version = Version::HTTP_2;
    Ok(())
}

/// True for gRPC, which needs HTTP/2. gRPC-Web is made for HTTP/1.1.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers
        .get(CONTENT_TYPE)
        .map_or(&b""[..], HeaderValue::as_bytes);
    let (kind, rest) = kind.split_at_checked(GRPC.len()).unwrap_or_default();
    kind.eq_ignore_ascii_case(GRPC) && matches!(rest.first(), None | Some(b'+' | b';' | b' '))
}

const GRPC: &[u8] = b"application/grpc";
