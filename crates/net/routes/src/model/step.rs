//! What a route does to a request before its action. Traefik calls these middlewares.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use tribune_api::duration::GoDuration;
use tribune_balancer_core::matcher::url::replace_login;

use super::{BackendKey, Pattern, Redirect, Rewrite, joined};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A request that it does not apply to goes on.
    Redirect(Redirect),
    Rewrite(Rewrite),
    RequestHeaders(Vec<HeaderEdit>),
    ResponseHeaders(Vec<HeaderEdit>),
    /// Other clients get 403.
    Allow(Vec<IpNet>),
    /// These clients get 403.
    Deny(Vec<IpNet>),
    RateLimit(RateLimit),
    InFlightLimit(InFlightLimit),
    /// A request with a longer body gets 413.
    BodyLimit {
        bytes_max: u64,
    },
    BasicAuth(BasicAuth),
    ForwardAuth(ForwardAuth),
}

/// The name is in lower case, and the value is fit for a header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderEdit {
    pub name: String,
    pub action: HeaderAction,
    /// Empty for `Remove`.
    pub value: Secret,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderAction {
    Set,
    /// Only if the client uses TLS, as for `Strict-Transport-Security`.
    SetOverTls,
    Add,
    Remove,
}

/// A token bucket. A request that finds it empty gets 429.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RateLimit {
    /// For each `period`. None of the three numbers is zero.
    pub requests: u64,
    pub period: Duration,
    pub burst: u64,
    pub per: LimitKey,
}

/// A request beyond the limit gets 429, and a connection is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InFlightLimit {
    pub requests_max: u64,
    pub per: LimitKey,
}

/// What the requests that share a limit have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LimitKey {
    Client,
    Host,
    /// The value of a header, whose name is in lower case.
    Header(String),
    Route,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BasicAuth {
    pub realm: String,
    pub users: Vec<User>,
    /// A file with more users, in the format of `htpasswd`. The operator has named it.
    pub users_file: Option<String>,
    /// True if the instance does not receive `Authorization`.
    pub removes_header: bool,
    /// The header that tells the instance the user's name.
    pub user_header: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub hash: Secret,
}

/// Asks a server about each request. The client gets the server's response unless that is 2xx.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardAuth {
    pub server: AuthServer,
    /// The headers that the server receives; empty for all. All names are in lower case.
    pub request_headers: Vec<String>,
    /// The headers of the server's response that replace the request's.
    pub response_headers: Vec<String>,
    pub response_headers_pattern: Option<Pattern>,
    /// True to accept any certificate of the server.
    pub skips_verify: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthServer {
    /// With `http://` or `https://`. The operator has allowed it.
    Url(String),
    Service {
        backend: BackendKey,
        path: String,
    },
}

/// A string that never prints itself.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Step {
    /// True if it keeps some clients or requests out.
    pub fn protects(&self) -> bool {
        !matches!(
            self,
            Step::Redirect(_)
                | Step::Rewrite(_)
                | Step::RequestHeaders(_)
                | Step::ResponseHeaders(_)
        )
    }

    /// True if it is a list of addresses that keeps this client out.
    pub fn refuses_client(&self, client: IpAddr) -> bool {
        let is_in = |list: &[IpNet]| list.iter().any(|net| net.contains(&client.to_canonical()));
        match self {
            Step::Allow(networks) => !is_in(networks),
            Step::Deny(networks) => is_in(networks),
            _ => false,
        }
    }

    /// True if it is a list of addresses that refuses a request which has passed this hop. A
    /// trusted proxy need not be in an allow list.
    pub fn refuses_hop(&self, hop: IpAddr, is_trusted: bool) -> bool {
        let is_exempt = is_trusted && matches!(self, Step::Allow(_));
        !is_exempt && self.refuses_client(hop)
    }

    /// About the memory that a copy takes beyond its own size.
    pub(crate) fn heap_bytes(&self) -> usize {
        const ITEM_BYTES: usize = 128;
        // A copy shares the compiled form of a pattern.
        const PATTERN_BYTES: usize = size_of::<Pattern>();
        let texts = |list: &[String]| {
            list.iter()
                .map(|text| ITEM_BYTES + text.len())
                .sum::<usize>()
        };
        match self {
            Step::Redirect(redirect) => PATTERN_BYTES + redirect.to_string().len(),
            Step::Rewrite(Rewrite::StripPrefix(prefixes)) => texts(prefixes),
            Step::Rewrite(Rewrite::StripRegex(patterns)) => patterns.len() * PATTERN_BYTES,
            Step::Rewrite(rewrite) => PATTERN_BYTES + rewrite.to_string().len(),
            Step::RequestHeaders(edits) | Step::ResponseHeaders(edits) => edits
                .iter()
                .map(|edit| ITEM_BYTES + edit.name.len() + edit.value.0.len())
                .sum(),
            Step::Allow(networks) | Step::Deny(networks) => size_of_val(networks.as_slice()),
            Step::RateLimit(RateLimit {
                per: LimitKey::Header(name),
                ..
            })
            | Step::InFlightLimit(InFlightLimit {
                per: LimitKey::Header(name),
                ..
            }) => name.len(),
            Step::RateLimit(_) | Step::InFlightLimit(_) | Step::BodyLimit { .. } => 0,
            Step::BasicAuth(BasicAuth {
                realm,
                users,
                user_header,
                ..
            }) => {
                let each = |user: &User| ITEM_BYTES + user.name.len() + user.hash.0.len();
                realm.len() + texts(user_header.as_slice()) + users.iter().map(each).sum::<usize>()
            }
            Step::ForwardAuth(ForwardAuth {
                server,
                request_headers,
                response_headers,
                ..
            }) => {
                let (AuthServer::Url(text) | AuthServer::Service { path: text, .. }) = server;
                PATTERN_BYTES + text.len() + texts(request_headers) + texts(response_headers)
            }
        }
    }

    /// True if a TCP route can have it.
    pub fn fits_tcp(&self) -> bool {
        matches!(
            self,
            Step::Allow(_) | Step::Deny(_) | Step::InFlightLimit(_)
        )
    }

    /// The backend that it calls.
    pub fn backend(&self) -> Option<&BackendKey> {
        match self {
            Step::ForwardAuth(ForwardAuth {
                server: AuthServer::Service { backend, .. },
                ..
            }) => Some(backend),
            _ => None,
        }
    }
}

impl HeaderEdit {
    /// None if the name or the value is invalid, or if the header frames the message.
    pub fn new(action: HeaderAction, name: &str, value: &str) -> Option<HeaderEdit> {
        let name = name.to_ascii_lowercase();
        let is_text = value
            .bytes()
            .all(|byte| byte == b'\t' || !byte.is_ascii_control());
        let frames = matches!(name.as_str(), "content-length" | "transfer-encoding");
        (is_token(&name) && is_text && !frames).then(|| HeaderEdit {
            name,
            action,
            value: Secret::new(value),
        })
    }
}

impl User {
    /// Reads `name:hash`, a line of `htpasswd`.
    pub fn parse(line: &str) -> Option<User> {
        let (name, hash) = line.trim().split_once(':')?;
        (!name.is_empty() && !hash.is_empty()).then(|| User {
            name: name.to_owned(),
            hash: Secret::new(hash),
        })
    }
}

impl Secret {
    pub fn new(text: &str) -> Secret {
        Secret(text.to_owned())
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("hidden")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Redirect(redirect) => redirect.fmt(out),
            Step::Rewrite(rewrite) => rewrite.fmt(out),
            Step::RequestHeaders(edits) => write!(out, "request headers: {}", joined(edits, ", ")),
            Step::ResponseHeaders(edits) => {
                write!(out, "response headers: {}", joined(edits, ", "))
            }
            Step::Allow(networks) => write!(out, "allow only {}", joined(networks, ", ")),
            Step::Deny(networks) => write!(out, "deny {}", joined(networks, ", ")),
            Step::RateLimit(RateLimit {
                requests,
                period,
                burst,
                per,
            }) => {
                let period = GoDuration::from(*period);
                write!(
                    out,
                    "limit {per} to {requests} requests in {period}, in bursts of {burst}"
                )
            }
            Step::InFlightLimit(InFlightLimit { requests_max, per }) => {
                write!(out, "limit {per} to {requests_max} requests at a time")
            }
            Step::BodyLimit { bytes_max } => write!(out, "limit the body to {bytes_max} bytes"),
            Step::BasicAuth(_) => out.write_str("ask for a user name and a password"),
            Step::ForwardAuth(auth) => write!(out, "ask {} for permission", auth.server),
        }
    }
}

impl fmt::Display for HeaderEdit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.action {
            HeaderAction::Set => write!(out, "set {}", self.name),
            HeaderAction::SetOverTls => write!(out, "set {} over TLS", self.name),
            HeaderAction::Add => write!(out, "add {}", self.name),
            HeaderAction::Remove => write!(out, "remove {}", self.name),
        }
    }
}

impl fmt::Display for LimitKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LimitKey::Client => out.write_str("each client"),
            LimitKey::Host => out.write_str("each host"),
            LimitKey::Header(name) => write!(out, "each value of {name}"),
            LimitKey::Route => out.write_str("the route"),
        }
    }
}

impl fmt::Display for AuthServer {
    /// Leaves out the user and the query of a URL, which may contain credentials.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuthServer::Url(url) => {
                let (url, query) = url.split_once(['?', '#']).unwrap_or((url, ""));
                // Either side of this `@` may be secret: a password before it, or a query after it.
                if query.contains('@') {
                    return write!(out, "{}://...", url.split(':').next().unwrap_or_default());
                }
                out.write_str(&replace_login(url, ""))
            }
            AuthServer::Service { backend, .. } => write!(out, "the service {backend}"),
        }
    }
}

/// True for the name of a header, a cookie or a method.
///
/// Source: RFC 9110, section 5.6.2.
pub fn is_token(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(fits)
}
