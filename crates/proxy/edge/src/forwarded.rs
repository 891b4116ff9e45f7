//! Keeps what a client has sent in `X-Forwarded-For`, which the balancer removes unless it trusts
//! the client. Invariant: these addresses can only make a route refuse a request, never admit one.

use std::net::IpAddr;

use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use tribune_routes::model::forwarded_addresses;

/// A request extension that holds the `X-Forwarded-For` values as the client sent them.
#[derive(Clone)]
struct SentValues(Vec<HeaderValue>);

/// Saves the request's `X-Forwarded-For` values. Call this before the balancer rewrites the header
/// for an instance.
pub(crate) fn remember(head: &mut Parts) {
    if head.headers.contains_key(X_FORWARDED_FOR) {
        let values = head
            .headers
            .get_all(X_FORWARDED_FOR)
            .iter()
            .cloned()
            .collect();
        head.extensions.insert(SentValues(values));
    }
}

/// Returns the addresses in the `X-Forwarded-For` header as the client sent it. They may be forged.
pub(crate) fn earlier_hops(head: &Parts) -> impl Iterator<Item = IpAddr> {
    let values = head
        .extensions
        .get::<SentValues>()
        .into_iter()
        .flat_map(|sent| &sent.0);
    values.flat_map(|value| forwarded_addresses(value.as_bytes()))
}

/// True if the request has arrived with `X-Forwarded-For`.
pub(crate) fn has_sent_hops(head: &Parts) -> bool {
    head.extensions.get::<SentValues>().is_some()
}

/// True if the `X-Forwarded-For` header that an instance gets lists more than the balancer's peer.
pub(crate) fn lists_several_hops(head: &Parts) -> bool {
    let hops = head.headers.get(X_FORWARDED_FOR);
    hops.is_some_and(|hops| hops.as_bytes().contains(&b','))
}

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
