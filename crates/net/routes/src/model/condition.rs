//! Which requests a route is for: a tree of tests.

use std::borrow::Cow;
use std::fmt;

use ipnet::IpNet;
use tribune_balancer_core::matcher::{host, path};

use super::{Pattern, Request, joined};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// A name, or a pattern with one `*`, as [`host::matches`] reads it. For a TCP route, it tests
    /// the server name of the TLS handshake.
    Host(String),
    /// Tests the host in lower case, without its port.
    HostRegex(Pattern),
    Path(PathMatch),
    /// In upper case.
    Method(String),
    /// The name is in lower case.
    Header {
        name: String,
        value: ValueMatch,
    },
    Query {
        name: String,
        value: ValueMatch,
    },
    Client(Vec<IpNet>),
    /// True if it is empty.
    All(Vec<Condition>),
    /// False if it is empty.
    Any(Vec<Condition>),
    Not(Box<Condition>),
}

/// The paths are [canonical](path::canonical), which the constructors of [`Condition`] ensure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathMatch {
    Exact(String),
    /// `/api` matches `/apis` too.
    Prefix(String),
    /// Whole segments: `/api` matches `/api/x`, but not `/apis`. It has no slash at its end.
    Below(String),
    Regex(Pattern),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueMatch {
    Present,
    Exact(String),
    Regex(Pattern),
}

impl Condition {
    pub const ALWAYS: Condition = Condition::All(Vec::new());

    pub fn host(pattern: &str) -> Condition {
        Condition::Host(pattern.to_ascii_lowercase())
    }

    pub fn path_exact(text: &str) -> Condition {
        Condition::Path(PathMatch::Exact(path::canonical(text)))
    }

    pub fn path_prefix(prefix: &str) -> Condition {
        match path::canonical_prefix(prefix) {
            prefix if prefix == "/" => Condition::ALWAYS,
            prefix => Condition::Path(PathMatch::Prefix(prefix)),
        }
    }

    pub fn path_below(prefix: &str) -> Condition {
        match path::canonical_prefix(prefix).trim_end_matches('/') {
            "" => Condition::ALWAYS,
            prefix => Condition::Path(PathMatch::Below(prefix.to_owned())),
        }
    }

    /// All of the parts, without needless nesting.
    pub fn all(parts: impl IntoIterator<Item = Condition>) -> Condition {
        let flat: Vec<_> = parts
            .into_iter()
            .flat_map(|part| match part {
                Condition::All(inner) => inner,
                other => vec![other],
            })
            .collect();
        <[Condition; 1]>::try_from(flat).map_or_else(Condition::All, |[only]| only)
    }

    /// Any of the parts, without needless nesting.
    pub fn any(parts: impl IntoIterator<Item = Condition>) -> Condition {
        let flat: Vec<_> = parts
            .into_iter()
            .flat_map(|part| match part {
                Condition::Any(inner) => inner,
                other => vec![other],
            })
            .collect();
        <[Condition; 1]>::try_from(flat).map_or_else(Condition::Any, |[only]| only)
    }

    /// Tests the path as it is spelled. The table tries its other spellings.
    pub fn matches(&self, request: &Request<'_>) -> bool {
        match self {
            Condition::Host(pattern) => host::matches(pattern, request.host),
            Condition::HostRegex(pattern) => match host::name(request.host) {
                name if name.bytes().any(|byte| byte.is_ascii_uppercase()) => {
                    pattern.is_match(name.to_ascii_lowercase())
                }
                name => pattern.is_match(name),
            },
            Condition::Path(test) => test.matches(request.path),
            Condition::Method(method) => method.eq_ignore_ascii_case(request.method),
            Condition::Header { name, value } => {
                request.headers.any(name, &|sent| value.matches(sent))
            }
            Condition::Query { name, value } => request.query.split('&').any(|pair| {
                let (key, sent) = pair.split_once('=').unwrap_or((pair, ""));
                *decoded(key) == *name.as_bytes() && value.matches(&decoded(sent))
            }),
            Condition::Client(networks) => networks
                .iter()
                .any(|network| network.contains(&request.client.to_canonical())),
            Condition::All(parts) => parts.iter().all(|part| part.matches(request)),
            Condition::Any(parts) => parts.iter().any(|part| part.matches(request)),
            Condition::Not(inner) => !inner.matches(request),
        }
    }

    pub fn tests_path(&self) -> bool {
        match self {
            Condition::Path(_) => true,
            Condition::All(parts) | Condition::Any(parts) => parts.iter().any(Self::tests_path),
            Condition::Not(inner) => inner.tests_path(),
            _ => false,
        }
    }

    /// The host patterns that it names, except under a negation.
    pub fn named_hosts(&self) -> Vec<&str> {
        match self {
            Condition::Host(pattern) => vec![pattern],
            Condition::All(parts) | Condition::Any(parts) => {
                parts.iter().flat_map(Self::named_hosts).collect()
            }
            _ => Vec::new(),
        }
    }

    /// True if it matches only requests for one of its [named hosts](Self::named_hosts).
    pub fn is_bound_to_hosts(&self) -> bool {
        match self {
            Condition::Host(_) => true,
            Condition::All(parts) => parts.iter().any(Self::is_bound_to_hosts),
            Condition::Any(parts) => parts.iter().all(Self::is_bound_to_hosts),
            _ => false,
        }
    }

    fn in_parentheses(&self) -> String {
        match self {
            Condition::All(_) | Condition::Any(_) => format!("({self})"),
            _ => self.to_string(),
        }
    }
}

impl PathMatch {
    fn matches(&self, path: &str) -> bool {
        match self {
            PathMatch::Exact(exact) => path == exact,
            PathMatch::Prefix(prefix) => path.starts_with(prefix),
            PathMatch::Below(prefix) => path
                .strip_prefix(prefix)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?'])),
            PathMatch::Regex(pattern) => pattern.is_match(path),
        }
    }
}

impl ValueMatch {
    fn matches(&self, sent: &[u8]) -> bool {
        match self {
            ValueMatch::Present => true,
            ValueMatch::Exact(value) => sent == value.as_bytes(),
            ValueMatch::Regex(pattern) => pattern.is_match(sent),
        }
    }

    /// A route may ask for a credential, which a listing must not reveal.
    fn describe(&self, name: &str) -> String {
        let lower = name.to_ascii_lowercase();
        let is_secret = SECRET_WORDS.iter().any(|word| lower.contains(word));
        match self {
            ValueMatch::Present => format!("{name} is present"),
            _ if is_secret => format!("{name} has a hidden value"),
            ValueMatch::Exact(value) => format!("{name} is {value:?}"),
            ValueMatch::Regex(pattern) => format!("{name} matches {pattern}"),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |parts: &[Condition], word| joined(parts.iter().map(Self::in_parentheses), word);
        match self {
            Condition::Host(pattern) => write!(out, "host is {pattern}"),
            Condition::HostRegex(pattern) => write!(out, "host matches {pattern}"),
            Condition::Path(PathMatch::Exact(path)) => write!(out, "path is {path}"),
            Condition::Path(PathMatch::Prefix(path)) => write!(out, "path starts with {path}"),
            Condition::Path(PathMatch::Below(path)) => write!(out, "path is under {path}"),
            Condition::Path(PathMatch::Regex(pattern)) => write!(out, "path matches {pattern}"),
            Condition::Method(method) => write!(out, "method is {method}"),
            Condition::Header { name, value } => write!(out, "header {}", value.describe(name)),
            Condition::Query { name, value } => write!(out, "parameter {}", value.describe(name)),
            Condition::Client(networks) => write!(out, "client is in {}", joined(networks, ", ")),
            Condition::All(parts) if parts.is_empty() => out.write_str("always"),
            Condition::Any(parts) if parts.is_empty() => out.write_str("never"),
            Condition::All(parts) => out.write_str(&list(parts, " and ")),
            Condition::Any(parts) => out.write_str(&list(parts, " or ")),
            Condition::Not(inner) => write!(out, "not ({inner})"),
        }
    }
}

/// A name or a value of a query, without its escapes.
fn decoded(text: &str) -> Cow<'_, [u8]> {
    if !text.contains(['%', '+']) {
        return text.as_bytes().into();
    }
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let [byte, after @ ..] = rest {
        if let [b'%', high, low, after @ ..] = rest
            && let Some((high, low)) = digit(high).zip(digit(low))
        {
            bytes.push(high << 4 | low);
            rest = after;
        } else {
            bytes.push(if *byte == b'+' { b' ' } else { *byte });
            rest = after;
        }
    }
    bytes.into()
}

const SECRET_WORDS: [&str; 6] = ["auth", "cookie", "key", "password", "secret", "token"];
