//! Computes a redirect, for the proxy and for `explain` alike.
//! Invariant: a location is valid in a header, and differs from the request's own URL.

use std::fmt;

use tribune_balancer_core::matcher::host;
use tribune_balancer_core::matcher::url::Url;

use super::pattern::{REPLACED_BYTES_MAX, TooLong};
use super::rewrite::escape;
use super::{Pattern, Request};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    pub target: RedirectTarget,
    pub status: RedirectStatus,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedirectTarget {
    /// The same URL with this scheme and port; None for the scheme's usual port.
    Scheme { is_https: bool, port: Option<u16> },
    /// HTTPS on this port, for a request without TLS. A request with TLS stays on any port.
    Https { port: u16 },
    /// Replaces each match in the whole URL.
    Regex { pattern: Pattern, replacement: String },
    /// A URL in which `$host` and `$path` stand for the request's own. With `$path`, and without
    /// a query of its own, it gets the request's query.
    Template(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedirectStatus {
    /// 301 for GET, and 308 for other methods, which clients then keep.
    Permanent,
    /// 302 for GET, and 307 for other methods.
    Temporary,
    Fixed(u16),
}

/// The response that redirects one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirection {
    pub status: u16,
    pub location: String,
}

impl Redirection {
    /// It refuses a request whose location would be too long, which must not go on either.
    pub const TOO_LONG: Redirection = Redirection { status: 414, location: String::new() };
    const NO_HOST: Redirection = Redirection { status: 400, location: String::new() };

    /// Why the request is refused instead, if it is.
    pub fn refusal(&self) -> Option<&'static str> {
        match self {
            _ if *self == Redirection::TOO_LONG => Some("the URL to redirect to would be too long"),
            _ if *self == Redirection::NO_HOST => Some("the request has no host to redirect to"),
            _ => None,
        }
    }
}

impl Redirect {
    /// None if it does not apply. The request has the path that earlier steps have given it.
    /// TLS to a trusted proxy counts as TLS, or such a client would be redirected without end.
    pub fn apply(&self, request: &Request<'_>) -> Option<Redirection> {
        let request = &Request { is_tls: request.is_secure(), ..*request };
        let url = |is_https, host: &str| {
            let scheme = if is_https { "https" } else { "http" };
            format!("{scheme}://{host}{}{}", request.path, query_of(request))
        };
        let at_port = |is_https, port: Option<u16>| {
            let name = host::name(request.host);
            match port.filter(|port| *port != usual_port(is_https)) {
                Some(port) => url(is_https, &format!("{name}:{port}")),
                None => url(is_https, name),
            }
        };
        let location = match &self.target {
            RedirectTarget::Https { .. } if request.is_tls => return None,
            RedirectTarget::Https { port } => at_port(true, Some(*port)),
            RedirectTarget::Scheme { is_https, port } => {
                let is_same_port = port.unwrap_or(usual_port(*is_https)) == port_of(request);
                if *is_https == request.is_tls && is_same_port {
                    return None;
                }
                at_port(*is_https, *port)
            }
            RedirectTarget::Regex { pattern, replacement } => {
                match pattern.replace(&url(request.is_tls, request.host), replacement) {
                    Ok(location) => location?,
                    Err(TooLong) => return Some(Redirection::TOO_LONG),
                }
            }
            RedirectTarget::Template(template)
                if template.matches("$host").count() * request.host.len() > REPLACED_BYTES_MAX =>
            {
                return Some(Redirection::TOO_LONG);
            }
            RedirectTarget::Template(template)
                if request.host.is_empty() && template.contains("$host") =>
            {
                return Some(Redirection::NO_HOST);
            }
            RedirectTarget::Template(template) => expand(template, request),
        };
        let has_scheme = location.starts_with("http://") || location.starts_with("https://");
        if request.host.is_empty() && has_scheme && !Url::split(&location).has_valid_host() {
            return Some(Redirection::NO_HOST);
        }
        let is_get = request.method == "GET";
        let status = match self.status {
            RedirectStatus::Permanent if is_get => 301,
            RedirectStatus::Permanent => 308,
            RedirectStatus::Temporary if is_get => 302,
            RedirectStatus::Temporary => 307,
            RedirectStatus::Fixed(status) => status,
        };
        (location != url(request.is_tls, request.host)).then(|| Redirection {
            status,
            location: escape(on_this_host(location), |byte| byte.is_ascii_graphic()),
        })
    }
}

impl fmt::Display for Redirect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.target {
            RedirectTarget::Scheme { is_https: false, .. } => out.write_str("redirect to HTTP"),
            RedirectTarget::Scheme { .. } | RedirectTarget::Https { .. } => {
                out.write_str("redirect to HTTPS")
            }
            RedirectTarget::Regex { pattern, replacement } => {
                write!(out, "redirect {pattern} to {replacement}")
            }
            RedirectTarget::Template(template) => write!(out, "redirect to {template}"),
        }
    }
}

fn expand(template: &str, request: &Request<'_>) -> String {
    let with_host = |part: &str| part.replace("$host", request.host);
    let Some((start, end)) = template.split_once("$path") else { return with_host(template) };
    // The slash keeps a path from becoming a part of the host name before it.
    let path = request.path.strip_prefix('/').unwrap_or(request.path);
    let query = if template.contains('?') { String::new() } else { query_of(request) };
    format!("{}/{path}{}{query}", with_host(start.trim_end_matches('/')), with_host(end))
}

/// Browsers read `//name` as another host, so a client's path must not make a location start so.
fn on_this_host(location: String) -> String {
    match location.starts_with(['/', '\\']) {
        true => format!("/{}", location.trim_start_matches(['/', '\\'])),
        false => location,
    }
}

fn query_of(request: &Request<'_>) -> String {
    if request.query.is_empty() { String::new() } else { format!("?{}", request.query) }
}

fn port_of(request: &Request<'_>) -> u16 {
    let port = request.host.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    port.unwrap_or(usual_port(request.is_tls))
}

fn usual_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::NoHeaders;

    fn redirect(target: &RedirectTarget, method: &str, url: &str) -> Option<Redirection> {
        let (scheme, rest) = url.split_once("://").unwrap();
        let (host, rest) = rest.split_at(rest.find('/').unwrap());
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (is_tls, client) = (scheme == "https", [10, 0, 0, 1].into());
        let request = Request {
            listener: "",
            is_tls,
            method,
            host,
            path,
            query,
            headers: &NoHeaders,
            client,
        };
        Redirect { target: target.clone(), status: RedirectStatus::Permanent }.apply(&request)
    }

    #[test]
    fn a_redirect_keeps_the_path_and_the_query_and_never_loops() {
        let scheme = RedirectTarget::Scheme { is_https: true, port: None };
        let https = RedirectTarget::Https { port: 8443 };
        let template = |text: &str| RedirectTarget::Template(text.to_owned());
        let pattern = Pattern::new(r"^https?://www\.(.+)").unwrap();
        let regex = RedirectTarget::Regex { pattern, replacement: "https://${1}".into() };
        for (target, url, expected) in [
            (&scheme, "http://a:8080/x?q", Some("https://a/x?q")),
            (&scheme, "https://a:443/x", None),
            (&https, "http://[::1]:80/", Some("https://[::1]:8443/")),
            (&https, "https://a/", None),
            (&regex, "http://www.a/x?q", Some("https://a/x?q")),
            (&regex, "http://a/", None),
            (&template("https://b/"), "http://a/x?q", Some("https://b/")),
            (&template("https://b$path"), "http://a/$host?q", Some("https://b/$host?q")),
            (&template("https://b/c/$path?r"), "http://a/x?q", Some("https://b/c/x?r")),
            (&template("https://$host$path"), "https://a/x", None),
            (&template("$path"), "http://a//b/ü", Some("/b/%C3%BC")),
        ] {
            let location = redirect(target, "GET", url).map(|found| found.location);
            assert_eq!(location.as_deref(), expected, "{target:?} {url}");
        }
        let status = |method| redirect(&scheme, method, "http://a/").unwrap().status;
        assert_eq!([status("GET"), status("POST")], [301, 308]);
    }

    #[test]
    fn a_request_without_a_host_is_redirected_only_to_a_fixed_one() {
        let template = |text: &str| RedirectTarget::Template(text.to_owned());
        for (target, status) in [
            (RedirectTarget::Https { port: 443 }, 400),
            (RedirectTarget::Https { port: 8443 }, 400),
            (template("https://$host$path"), 400),
            (template("https://b$path"), 301),
        ] {
            assert_eq!(redirect(&target, "GET", "http:///r/x").unwrap().status, status);
        }
    }

    #[test]
    fn a_location_cannot_grow_without_a_limit() {
        let (pattern, replacement) = (Pattern::new(".+").unwrap(), "$0".repeat(1000));
        let template = RedirectTarget::Template("$host".repeat(1000));
        for target in [RedirectTarget::Regex { pattern, replacement }, template] {
            let found = redirect(&target, "GET", &format!("http://{}/", "a".repeat(1000)));
            assert!(found == Some(Redirection::TOO_LONG));
        }
    }
}
