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
    Regex {
        pattern: Pattern,
        replacement: String,
    },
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
    pub const TOO_LONG: Redirection = Redirection {
        status: 414,
        location: String::new(),
    };
    const NO_HOST: Redirection = Redirection {
        status: 400,
        location: String::new(),
    };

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
        let request = &Request {
            is_tls: request.is_secure(),
            ..*request
        };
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
            RedirectTarget::Regex {
                pattern,
                replacement,
            } => match pattern.replace(&url(request.is_tls, request.host), replacement) {
                Ok(location) => location?,
                Err(TooLong) => return Some(Redirection::TOO_LONG),
            },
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
            RedirectTarget::Scheme {
                is_https: false, ..
            } => out.write_str("redirect to HTTP"),
            RedirectTarget::Scheme { .. } | RedirectTarget::Https { .. } => {
                out.write_str("redirect to HTTPS")
            }
            RedirectTarget::Regex {
                pattern,
                replacement,
            } => {
                write!(out, "redirect {pattern} to {replacement}")
            }
            RedirectTarget::Template(template) => write!(out, "redirect to {template}"),
        }
    }
}

fn expand(template: &str, request: &Request<'_>) -> String {
    let with_host = |part: &str| part.replace("$host", request.host);
    let Some((start, end)) = template.split_once("$path") else {
        return with_host(template);
    };
    // The slash keeps a path from becoming a part of the host name before it.
    let path = request.path.strip_prefix('/').unwrap_or(request.path);
    let query = if template.contains('?') {
        String::new()
    } else {
        query_of(request)
    };
    format!(
        "{}/{path}{}{query}",
        with_host(start.trim_end_matches('/')),
        with_host(end)
    )
}

/// Browsers read `//name` as another host, so a client's path must not make a location start so.
fn on_this_host(location: String) -> String {
    if location.starts_with(['/', '\\']) {
        format!("/{}", location.trim_start_matches(['/', '\\']))
    } else {
        location
    }
}

fn query_of(request: &Request<'_>) -> String {
    if request.query.is_empty() {
        String::new()
    } else {
        format!("?{}", request.query)
    }
}

fn port_of(request: &Request<'_>) -> u16 {
    let port = request
        .host
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    port.unwrap_or(usual_port(request.is_tls))
}

fn usual_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}
