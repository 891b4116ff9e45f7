//! The route of a request, and the steps that prepare its head for an instance.

use std::rc::Rc;
use std::sync::Arc;

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode, Uri, Version};

use super::lookup::host_header;
use crate::proxy::refusal::Refusal;
use crate::proxy::router::{Backend, Exchange, Fallback, RetryPolicy};
use crate::proxy::services::Service;

/// Where a request goes.
pub struct Route {
    pub service: Arc<Service>,
    /// With the hash policy, requests with the same key go to the same instance.
    pub key: u64,
    /// True if the client asks to switch to another protocol, such as WebSocket.
    pub is_upgrade: bool,
    /// An optional observer that is told about the progress and the outcome of this request. It is
    /// supplied by the `Handler` that routed the request.
    pub exchange: Option<Rc<dyn Exchange>>,
    pub retries: Option<Arc<RetryPolicy>>,
    /// The other backends that a retry may go to.
    pub fallback: Option<Box<dyn Fallback>>,
    pub host: InstanceHost,
    /// The hashed id of a preferred instance, as for sticky sessions. The request goes to that
    /// instance if the instance is available.
    pub pin: Option<u64>,
    /// True if the request passes through a proxy of the service mesh. If forwarding fails, the
    /// client then gets the status that Envoy would send, such as 503 instead of 502 for a broken
    /// connection.
    pub is_mesh: bool,
}

/// The value of the `Host` header that an instance receives.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InstanceHost {
    /// The host of the client's request, unchanged.
    OfRequest,
    /// Sets the `Host` header to the host name of the service instance. If the instance is
    /// registered with an IP address instead of a name, the client's `Host` header is kept.
    Name,
    /// The instance's address and port.
    Address,
}

impl Route {
    /// Returns a route to `service`, without a hash key, retries or any other option.
    pub fn to(service: Arc<Service>) -> Route {
        Route {
            service,
            key: 0,
            is_upgrade: false,
            exchange: None,
            retries: None,
            fallback: None,
            host: InstanceHost::OfRequest,
            pin: None,
            is_mesh: false,
        }
    }
}

impl InstanceHost {
    pub fn of(backend: &Backend) -> InstanceHost {
        if backend.sends_address_as_host {
            InstanceHost::Address
        } else if backend.rewrites_host {
            InstanceHost::Name
        } else {
            InstanceHost::OfRequest
        }
    }
}

/// Returns the head of a request without headers. Creating it allocates no memory.
#[inline]
pub fn empty_head() -> Parts {
    Request::new(()).into_parts().0
}

/// Adds this balancer to `Via`, and rejects a request that is in a forwarding loop.
#[inline]
pub fn add_hop(service: &Service, parts: &mut Parts) -> Result<(), Refusal> {
    let is_first_visit = service.via.add(&mut parts.headers, parts.version);
    if !is_first_visit {
        let text = format!(
            "request loop detected: an instance of {} sent it back, \
             or is this load balancer",
            service.name
        );
        return Err(Refusal::new(StatusCode::LOOP_DETECTED, text));
    }
    if host_header(&parts.headers).is_some_and(HeaderValue::is_empty) {
        // An HTTP/1.0 client need not send a host, but some servers reject an empty `Host` header.
        // So send the name of the service as the host.
        if let Ok(name) = HeaderValue::from_bytes(service.name.as_bytes()) {
            parts.headers.insert(HOST, name);
        }
    }
    Ok(())
}

/// Converts a request to HTTP/2, which carries the scheme and the host in the URI.
///
/// Source: RFC 9113, section 8.3.1.
pub fn prepare_http2(parts: &mut Parts, has_tls: bool) -> Result<(), Refusal> {
    let host = parts.headers.remove(HOST);
    let uri = Uri::builder()
        .scheme(if has_tls { "https" } else { "http" })
        .authority(host.as_ref().map_or(&b""[..], HeaderValue::as_bytes))
        .path_and_query(parts.uri.path_and_query().map_or("/", |path| path.as_str()));
    parts.uri = uri.build().map_err(|_| {
        Refusal::new(
            StatusCode::BAD_REQUEST,
            "the host of the request is invalid",
        )
    })?;
    parts.version = Version::HTTP_2;
    Ok(())
}

/// Returns true for a gRPC request, which needs HTTP/2. gRPC-Web does not count, because it works
/// over HTTP/1.1.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers
        .get(CONTENT_TYPE)
        .map_or(&b""[..], HeaderValue::as_bytes);
    let Some((prefix, rest)) = content_type.split_at_checked(GRPC.len()) else {
        return false;
    };
    // The content type must be `application/grpc`, optionally followed by a format such as `+proto`
    // or by a parameter. This excludes `application/grpc-web`, which is a different protocol.
    prefix.eq_ignore_ascii_case(GRPC) && matches!(rest.first(), None | Some(b'+' | b';' | b' '))
}

const GRPC: &[u8] = b"application/grpc";
