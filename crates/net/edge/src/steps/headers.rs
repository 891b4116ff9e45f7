//! Reads and changes the headers of requests and responses for the steps of a route.

use hyper::HeaderMap;
use hyper::header::{HOST, HeaderName, HeaderValue};
use tribune_balancer::proxy::is_spelling_of;
use tribune_balancer::proxy::router::HeaderChange;
use tribune_routes::model::{HeaderAction, HeaderEdit};

/// Each with whether it is only for clients with TLS.
pub(crate) struct Edits(Vec<(HeaderChange, bool)>);

impl Edits {
    pub fn new(edits: &[HeaderEdit]) -> Edits {
        let mut changes = Vec::new();
        for HeaderEdit { name, action, value } in edits {
            let value = HeaderValue::from_bytes(value.expose().as_bytes());
            // `HeaderEdit::new` has checked both.
            let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value) else { continue };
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

    pub fn apply_to_response(&self, headers: &mut HeaderMap, is_secure: bool) {
        self.changes(is_secure).for_each(|change| change.apply(headers));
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

    fn changes(&self, is_secure: bool) -> impl Iterator<Item = &HeaderChange> {
        let wanted = self.0.iter().filter(move |(_, needs_tls)| is_secure || !needs_tls);
        wanted.map(|(change, _)| change)
    }
}

/// Removes a header, and those that an application may take for it, such as `X_User` for `X-User`.
pub(crate) fn remove_spellings(headers: &mut HeaderMap, known: &str) {
    remove_if(headers, |name| is_spelling_of(name, known) || is_spelling_of(known, name));
}

pub(crate) fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted =
        Vec::from_iter(headers.keys().filter(|name| is_unwanted(name.as_str())).cloned());
    for name in unwanted {
        headers.remove(name);
    }
}

/// Does nothing beyond many thousands of headers.
pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    drop(headers.try_insert(name, value));
}

pub(crate) fn host_of(headers: &HeaderMap) -> &str {
    headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

/// True if a trusted proxy says that its client has TLS. Any other claim was removed before.
pub(crate) fn is_forwarded_as_secure(headers: &HeaderMap) -> bool {
    let schemes = headers.get(X_FORWARDED_PROTO).and_then(|schemes| schemes.to_str().ok());
    let first = schemes.and_then(|schemes| schemes.split(',').next()).unwrap_or_default().trim();
    first.eq_ignore_ascii_case("https") || first.eq_ignore_ascii_case("wss")
}

pub(crate) const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
