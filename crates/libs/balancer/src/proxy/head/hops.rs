//! Handles the headers that track a request's hops through proxies: `Via`, which reveals forwarding
//! loops, and `Max-Forwards`, which limits the number of hops.
//!
//! Source: RFC 9110, sections 7.6.2, 7.6.3 and 9.3.8.

use hyper::header::{
    AUTHORIZATION, CONTENT_TYPE, COOKIE, Entry, HeaderMap, HeaderName, HeaderValue,
    PROXY_AUTHORIZATION, VIA,
};
use hyper::http::request::Parts;
use hyper::{Method, Response, Version};

use crate::selection::hash_of;

const MAX_FORWARDS: HeaderName = HeaderName::from_static("max-forwards");

/// The entry that a balancer adds to the `Via` header of the requests for one service.
#[derive(Debug)]
pub struct ViaEntry {
    /// The name by which this balancer recognises its own entry in `Via`, to detect forwarding
    /// loops. The name differs for each service, because a request may legitimately pass through
    /// the same balancer twice on its way to two different services.
    name: String,
    /// The complete `Via` value for an HTTP/1.1 request that has no `Via` header yet. It is
    /// prepared in advance, because most requests need it.
    first_hop_value: HeaderValue,
}

impl ViaEntry {
    /// `balancer` is the random number that identifies this balancer.
    pub fn new(balancer: u64, service: &str) -> ViaEntry {
        let name = format!("tribune-{:016x}", hash_of(service.as_bytes(), balancer));
        let first_hop_value = HeaderValue::try_from(format!("1.1 {name}"));
        ViaEntry {
            name,
            first_hop_value: first_hop_value.unwrap_or(HeaderValue::from_static("1.1 tribune")),
        }
    }

    /// Appends this balancer's entry to `Via`. Returns false if `Via` already contains the entry,
    /// which means that the request is in a forwarding loop.
    pub fn add(&self, headers: &mut HeaderMap, version: Version) -> bool {
        if version == Version::HTTP_11
            && let Entry::Vacant(via) = headers.entry(VIA)
        {
            via.insert(self.first_hop_value.clone());
            return true;
        }
        let earlier_hops: Vec<&str> = headers
            .get_all(VIA)
            .iter()
            .filter_map(|via| via.to_str().ok())
            .collect();
        if earlier_hops.iter().any(|via| via.contains(&self.name)) {
            return false;
        }
        let version = match version {
            Version::HTTP_2 => "2",
            Version::HTTP_10 => "1.0",
            _ => "1.1",
        };
        let this_hop = format!("{version} {}", self.name);
        let all_hops = [earlier_hops, vec![&this_hop]].concat().join(", ");
        if let Ok(all_hops) = HeaderValue::try_from(all_hops.into_bytes()) {
            headers.insert(VIA, all_hops);
        }
        true
    }
}

/// Decrements `Max-Forwards` in an `OPTIONS` or `TRACE` request. If the value is already zero, the
/// request must not be forwarded, and this function returns the response for it.
pub fn apply_max_forwards(parts: &mut Parts) -> Option<Response<String>> {
    if !matches!(parts.method, Method::OPTIONS | Method::TRACE) {
        return None;
    }
    let header = parts.headers.get(MAX_FORWARDS)?.to_str().ok()?;
    let max_forwards: u64 = header.trim().parse().ok()?;
    if let Some(decremented) = max_forwards.checked_sub(1) {
        parts.headers.insert(MAX_FORWARDS, decremented.into());
        return None;
    }
    if parts.method == Method::OPTIONS {
        return Some(Response::new(String::new()));
    }
    Some(trace_response(parts))
}

/// Builds the response to a `TRACE` request, which echoes the request without its credentials.
fn trace_response(parts: &Parts) -> Response<String> {
    let mut message = format!("{} {} {:?}\r\n", parts.method, parts.uri, parts.version);
    let echoed_headers = parts
        .headers
        .iter()
        .filter(|(name, _)| ![AUTHORIZATION, PROXY_AUTHORIZATION, COOKIE].contains(name));
    for (name, value) in echoed_headers {
        message += &format!("{name}: {}\r\n", String::from_utf8_lossy(value.as_bytes()));
    }
    let mut answer = Response::new(message + "\r\n");
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("message/http"));
    answer
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    #[test]
    fn a_request_that_comes_round_again_is_noticed() {
        let web = ViaEntry::new(1, "web");
        let api = ViaEntry::new(1, "api");
        let mut headers = HeaderMap::new();
        assert!(web.add(&mut headers, Version::HTTP_11));
        headers.append(VIA, "1.0 other, 1.1 cache (tribune)".parse().unwrap());
        assert!(
            api.add(&mut headers, Version::HTTP_2),
            "another service is another way"
        );
        assert!(ViaEntry::new(2, "web").add(&mut headers, Version::HTTP_10));
        let all = headers[VIA].to_str().unwrap().to_owned();
        let versions: Vec<_> = all
            .split(", ")
            .map(|via| via.split(' ').next().unwrap())
            .collect();
        assert_eq!(versions, ["1.1", "1.0", "1.1", "2", "1.0"]);
        assert!(!web.add(&mut headers, Version::HTTP_11));
        assert!(!api.add(&mut headers, Version::HTTP_11));
    }

    #[test]
    fn the_response_to_trace_echoes_no_credentials() {
        for name in [AUTHORIZATION, PROXY_AUTHORIZATION, COOKIE] {
            let request = Request::trace("/a")
                .header(MAX_FORWARDS, 0)
                .header(name, "secret");
            let (mut parts, ()) = request.body(()).unwrap().into_parts();
            let response = apply_max_forwards(&mut parts).unwrap();
            assert_eq!(
                response.into_body(),
                "TRACE /a HTTP/1.1\r\nmax-forwards: 0\r\n\r\n"
            );
        }
    }

    #[test]
    fn max_forwards_counts_only_for_the_methods_that_have_it() {
        let ask = |method: &str, left: &str| {
            let request = Request::builder().method(method).uri("/a");
            let request = request
                .header("max-forwards", left)
                .header("cookie", "secret");
            let (mut parts, ()) = request.body(()).unwrap().into_parts();
            let answer = apply_max_forwards(&mut parts);
            (
                answer,
                parts.headers["max-forwards"].to_str().unwrap().to_owned(),
            )
        };
        for (method, left, is_last, expected) in [
            ("OPTIONS", "2", false, "1"),
            ("TRACE", "1", false, "0"),
            ("TRACE", "x", false, "x"),
            ("GET", "0", false, "0"),
            ("OPTIONS", "0", true, "0"),
            ("TRACE", "0", true, "0"),
        ] {
            let (answer, left) = ask(method, left);
            assert_eq!((answer.is_some(), &*left), (is_last, expected), "{method}");
        }
        let answer = ask("TRACE", "0").0.unwrap();
        assert_eq!(
            answer.into_body(),
            "TRACE /a HTTP/1.1\r\nmax-forwards: 0\r\n\r\n"
        );
    }
}
