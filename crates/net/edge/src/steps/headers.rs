//! Reads and changes the headers of requests and responses for the steps of a route.

use hyper::HeaderMap;
use hyper::header::{FORWARDED, HOST, HeaderName, HeaderValue};
use tribune_balancer::proxy::is_spelling_of;
use tribune_balancer::proxy::router::HeaderChange;
use tribune_routes::model::{HeaderAction, HeaderEdit};

/// Each with whether it is only for clients with TLS.
pub(crate) struct Edits(Vec<(HeaderChange, bool)>);

impl Edits {
    pub fn new(edits: &[HeaderEdit]) -> Edits {
        let mut changes = Vec::new();
        for HeaderEdit {
            name,
            action,
            value,
        } in edits
        {
            let value = HeaderValue::from_bytes(value.expose().as_bytes());
            // `HeaderEdit::new` has checked both.
            let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value) else {
                continue;
            };
            let needs_tls = *action == HeaderAction::SetOverTls;
            if *action != HeaderAction::Add {
                changes.push((HeaderChange::Remove(name.clone()), needs_tls));
            }
            if *action != HeaderAction::Remove {
                changes.push((HeaderChange::Append(name, value), needs_tls));
            }
        }
        Edits(changes)
    }

    /// Some applications prefer `Forwarded`, so it goes if it would contradict an edit.
    pub fn of_request(edits: &[HeaderEdit]) -> Edits {
        let mut own = Edits::new(edits);
        if REPEATED_IN_FORWARDED.iter().any(|name| own.touches(name)) {
            own.0.insert(0, (HeaderChange::Remove(FORWARDED), false));
        }
        own
    }

    pub fn apply_to_response(&self, headers: &mut HeaderMap, is_secure: bool) {
        self.changes(is_secure)
            .for_each(|change| change.apply(headers));
    }

    /// An instance may trust a header that a route sets or removes, so the client's other spellings
    /// of it are removed too.
    pub fn apply_to_request(&self, headers: &mut HeaderMap, is_secure: bool) {
        for change in self.changes(is_secure) {
            match change {
                HeaderChange::Remove(name) => remove_spellings(headers, name.as_str()),
                HeaderChange::Append(..) => change.apply(headers),
            }
        }
    }

    /// True if it changes this header, in any spelling.
    pub fn touches(&self, name: &str) -> bool {
        self.0.iter().any(
            |(HeaderChange::Remove(known) | HeaderChange::Append(known, _), _)| {
                are_alike(name, known.as_str())
            },
        )
    }

    fn changes(&self, is_secure: bool) -> impl Iterator<Item = &HeaderChange> {
        let wanted = self
            .0
            .iter()
            .filter(move |(_, needs_tls)| is_secure || !needs_tls);
        wanted.map(|(change, _)| change)
    }
}

/// Removes a header, and those that an application may take for it, such as `X_User` for `X-User`.
pub(crate) fn remove_spellings(headers: &mut HeaderMap, known: &str) {
    remove_if(headers, |name| are_alike(name, known));
}

pub(crate) fn are_alike(one: &str, other: &str) -> bool {
    is_spelling_of(one, other) || is_spelling_of(other, one)
}

pub(crate) fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted: Vec<_> = headers
        .keys()
        .filter(|name| is_unwanted(name.as_str()))
        .cloned()
        .collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// Does nothing beyond many thousands of headers.
pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    drop(headers.try_insert(name, value));
}

pub(crate) fn host_of(headers: &HeaderMap) -> &str {
    headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default()
}

/// Names the port that the client has asked for, unless a trusted proxy has done so.
pub(crate) fn add_port(headers: &mut HeaderMap, is_secure: bool) {
    if headers.contains_key(X_FORWARDED_PORT) {
        return;
    }
    let port = host_of(headers)
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    let usual = || HeaderValue::from_static(if is_secure { "443" } else { "80" });
    set(
        headers,
        X_FORWARDED_PORT,
        port.map_or_else(usual, HeaderValue::from),
    );
}

/// `Forwarded` says the same as these.
const REPEATED_IN_FORWARDED: [&str; 3] =
    ["x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"];
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
