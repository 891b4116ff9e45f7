//! Computes the response of a redirect. The proxy and the `explain` module both use this code.
//! Invariant: a location is a valid header value, and differs from the request's own URL.

use std::fmt;

use tribune_balancer_core::matcher::host;
use tribune_balancer_core::matcher::url::Url;

use super::pattern::{REPLACED_BYTES_MAX, TooLong};
use super::rewrite::escape;
use super::{Pattern, Request};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Redirect {
    pub target: RedirectTarget,
    pub status: RedirectStatus,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RedirectTarget {
    /// Redirects to the same URL with this scheme and port. `None` means the scheme's default port.
    Scheme { is_https: bool, port: Option<u16> },
    /// Redirects a request without TLS to HTTPS on this port. A request that already uses TLS is
    /// not redirected, whichever port it arrived on.
    Https { port: u16 },
    /// Redirects to the URL that results from replacing each match in the request's whole URL.
    Regex {
        pattern: Pattern,
        replacement: String,
    },
    /// Redirects to a URL in which `$host` and `$path` stand for the request's host and path. If
    /// the template contains `$path` and has no query, the request's query is appended.
    Template(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedirectStatus {
    /// 301 for GET, and 308 for other methods, so that clients do not switch to GET.
    Permanent,
    /// 302 for GET, and 307 for other methods.
    Temporary,
    Fixed(u16),
}

/// The HTTP status and `Location` header with which a redirect rule answers a request.
///
/// The constants `TOO_LONG` and `NO_HOST` are special. They have an error status and an empty
/// location, and mean that the request is refused instead of redirected. Call `refusal` to test for
/// them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Redirection {
    pub status: u16,
    pub location: String,
}

impl Redirection {
    /// Refuses a request whose redirect location would be too long. Skipping the redirect instead
    /// would let the request through to the rest of the route.
    pub const TOO_LONG: Redirection = Redirection {
        status: 414,
        location: String::new(),
    };
    /// Refuses a request that names no host, if its redirect location would lack one too.
    const NO_HOST: Redirection = Redirection {
        status: 400,
        location: String::new(),
    };

    /// Returns the reason if this response refuses the request instead of redirecting it.
    pub fn refusal(&self) -> Option<&'static str> {
        if *self == Redirection::TOO_LONG {
            Some("the URL to redirect to would be too long")
        } else if *self == Redirection::NO_HOST {
            Some("the request has no host to redirect to")
        } else {
            None
        }
    }
}

impl Redirect {
    pub fn is_to_https(&self) -> bool {
        matches!(
            self.target,
            RedirectTarget::Https { .. } | RedirectTarget::Scheme { is_https: true, .. }
        )
    }

    /// Returns the response for a request, or `None` if the redirect does not apply to it. The
    /// response is normally a redirect, but may be one of the refusals `TOO_LONG` and `NO_HOST`.
    ///
    /// The request's path must already include the rewrites of earlier steps. A client that uses
    /// TLS to a trusted proxy counts as using TLS, because it would otherwise be redirected
    /// forever.
    pub fn apply(&self, request: &Request<'_>) -> Option<Redirection> {
        let request = &Request {
            is_tls: request.is_secure(),
            ..*request
        };
        let location = match self.target.location(request) {
            Ok(Some(location)) => location,
            Ok(None) => return None,
            Err(refusal) => return Some(refusal),
        };

        // If the request names no host, a location built from its URL can be absolute but lack a
        // valid host. Refuse the request rather than send such a redirect.
        let has_scheme = location.starts_with("http://") || location.starts_with("https://");
        if request.host.is_empty() && has_scheme && !Url::split(&location).has_valid_host() {
            return Some(Redirection::NO_HOST);
        }
        if location == own_url(request) {
            return None;
        }

        Some(Redirection {
            status: self.status.code_for(request),
            location: escape(with_one_leading_slash(location), |byte| {
                byte.is_ascii_graphic()
            }),
        })
    }
}

impl RedirectTarget {
    /// Returns the unescaped URL to redirect to, or `None` if the redirect does not apply to the
    /// request. The error is the response that refuses the request.
    fn location(&self, request: &Request<'_>) -> Result<Option<String>, Redirection> {
        match self {
            RedirectTarget::Https { .. } if request.is_tls => Ok(None),
            RedirectTarget::Https { port } => {
                let is_https = true;
                Ok(Some(url_with_port(request, is_https, Some(*port))))
            }
            RedirectTarget::Scheme { is_https, port } => {
                let is_same_port = port.unwrap_or(default_port(*is_https)) == port_of(request);
                if *is_https == request.is_tls && is_same_port {
                    return Ok(None);
                }
                Ok(Some(url_with_port(request, *is_https, *port)))
            }
            RedirectTarget::Regex {
                pattern,
                replacement,
            } => pattern
                .replace(&own_url(request), replacement)
                .map_err(|TooLong| Redirection::TOO_LONG),
            RedirectTarget::Template(template) => {
                // A template with many `$host` could expand to a huge URL. `$path` needs no such
                // limit, because only its first occurrence is replaced.
                let host_bytes = template.matches("$host").count() * request.host.len();
                if host_bytes > REPLACED_BYTES_MAX {
                    return Err(Redirection::TOO_LONG);
                }
                if request.host.is_empty() && template.contains("$host") {
                    return Err(Redirection::NO_HOST);
                }
                Ok(Some(expand(template, request)))
            }
        }
    }
}

impl RedirectStatus {
    fn code_for(self, request: &Request<'_>) -> u16 {
        let is_get = request.method == "GET";
        match self {
            RedirectStatus::Permanent if is_get => 301,
            RedirectStatus::Permanent => 308,
            RedirectStatus::Temporary if is_get => 302,
            RedirectStatus::Temporary => 307,
            RedirectStatus::Fixed(status) => status,
        }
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

/// Returns the URL that the client has requested.
fn own_url(request: &Request<'_>) -> String {
    url_with_host(request, request.is_tls, request.host)
}

/// Returns the request's URL with the given scheme and host.
fn url_with_host(request: &Request<'_>, is_https: bool, host: &str) -> String {
    let scheme = if is_https { "https" } else { "http" };
    format!("{scheme}://{host}{}{}", request.path, query_of(request))
}

/// Returns the request's URL with the given scheme and port. A default port is omitted.
fn url_with_port(request: &Request<'_>, is_https: bool, port: Option<u16>) -> String {
    let name = host::name(request.host);
    match port {
        Some(port) if port != default_port(is_https) => {
            url_with_host(request, is_https, &format!("{name}:{port}"))
        }
        _ => url_with_host(request, is_https, name),
    }
}

/// Replaces each `$host` and the first `$path` in a template.
fn expand(template: &str, request: &Request<'_>) -> String {
    let with_host = |part: &str| part.replace("$host", request.host);
    let Some((before_path, after_path)) = template.split_once("$path") else {
        return with_host(template);
    };
    // The result always has a slash before the path, so that the path cannot become a part of the
    // host name that precedes it.
    let path = request.path.strip_prefix('/').unwrap_or(request.path);
    let query = if template.contains('?') {
        String::new()
    } else {
        query_of(request)
    };
    format!(
        "{}/{path}{}{query}",
        with_host(before_path.trim_end_matches('/')),
        with_host(after_path)
    )
}

/// Reduces the leading slashes of a relative location to one. Browsers read `//name` as a URL on
/// another host, so a client's path must not be able to produce such a location.
fn with_one_leading_slash(location: String) -> String {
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
    port.unwrap_or(default_port(request.is_tls))
}

fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}
