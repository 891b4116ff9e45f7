//! Reads and changes the headers of requests and responses for the steps of a route.

use hyper::HeaderMap;
use hyper::header::{FORWARDED, HOST, HeaderName, HeaderValue, VARY};
use tribune_balancer::proxy::router::HeaderChange;
use tribune_balancer::proxy::{is_spelling_of, remove_headers_if};
use tribune_routes::model::{HeaderAction, HeaderEdit};

/// Changes of headers, in the order in which they are applied. Setting a header takes two of them:
/// one removes the old values, and one appends the new value.
pub(crate) struct Edits(Vec<Edit>);

struct Edit {
    change: HeaderChange,
    /// True if the change applies only if the client uses TLS.
    needs_tls: bool,
}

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
            // `HeaderEdit::new` has validated the name and the value, so this never skips an edit.
            let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value) else {
                continue;
            };
            let needs_tls = *action == HeaderAction::SetOverTls;
            if *action != HeaderAction::Add {
                let change = HeaderChange::Remove(name.clone());
                changes.push(Edit { change, needs_tls });
            }
            if *action != HeaderAction::Remove {
                let change = HeaderChange::Append(name, value);
                changes.push(Edit { change, needs_tls });
            }
        }
        Edits(changes)
    }

    /// Prepares edits for request headers. If they change an `X-Forwarded-*` header, `Forwarded` is
    /// removed too, because some applications prefer it and it would contradict the edit.
    pub fn of_request(edits: &[HeaderEdit]) -> Edits {
        let mut edits = Edits::new(edits);
        if REPEATED_IN_FORWARDED.iter().any(|name| edits.touches(name)) {
            let remove_forwarded = Edit {
                change: HeaderChange::Remove(FORWARDED),
                needs_tls: false,
            };
            edits.0.insert(0, remove_forwarded);
        }
        edits
    }

    pub fn apply_to_response(&self, headers: &mut HeaderMap, is_secure: bool) {
        for change in self.changes(is_secure) {
            change.apply(headers);
        }
    }

    /// Applies the edits to a request's headers. When a header is set or removed, lookalikes from
    /// the client are removed too, such as `X_User` for `X-User`. An instance might otherwise
    /// mistake a lookalike for the header that it trusts.
    pub fn apply_to_request(&self, headers: &mut HeaderMap, is_secure: bool) {
        for change in self.changes(is_secure) {
            match change {
                HeaderChange::Remove(name) => remove_spellings(headers, name.as_str()),
                HeaderChange::Append(..) => change.apply(headers),
            }
        }
    }

    /// Returns true if any of the edits changes the header `name` or a lookalike, such as `X_User`
    /// for `X-User`.
    pub fn touches(&self, name: &str) -> bool {
        self.0.iter().any(|edit| {
            let (HeaderChange::Remove(changed) | HeaderChange::Append(changed, _)) = &edit.change;
            are_alike(name, changed.as_str())
        })
    }

    fn changes(&self, is_secure: bool) -> impl Iterator<Item = &HeaderChange> {
        let wanted = self
            .0
            .iter()
            .filter(move |edit| is_secure || !edit.needs_tls);
        wanted.map(|edit| &edit.change)
    }
}

/// Removes a header and all spellings that an application may confuse with it, such as `X_User` for
/// `X-User`.
pub(crate) fn remove_spellings(headers: &mut HeaderMap, known: &str) {
    remove_headers_if(headers, |name| are_alike(name, known));
}

/// True if an application may confuse two header names, such as `X_User` and `X-User`.
pub(crate) fn are_alike(one: &str, other: &str) -> bool {
    is_spelling_of(one, other) || is_spelling_of(other, one)
}

/// Sets a header. Does nothing if the map is full, which takes many thousands of headers.
pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    drop(headers.try_insert(name, value));
}

/// Tells caches that a response depends on the request header `name`.
pub(crate) fn add_to_vary(headers: &mut HeaderMap, name: &'static str) {
    let values = headers.get_all(VARY).into_iter();
    let mut listed = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    if !listed.any(|other| other.trim_ascii().eq_ignore_ascii_case(name.as_bytes())) {
        drop(headers.try_append(VARY, HeaderValue::from_static(name)));
    }
}

/// Returns the name of the cookie in a value of `Set-Cookie`.
pub(crate) fn cookie_name(cookie: &HeaderValue) -> &[u8] {
    let name = cookie.as_bytes().split(|byte| *byte == b'=').next();
    name.unwrap_or_default().trim_ascii()
}

pub(crate) fn host_of(headers: &HeaderMap) -> &str {
    headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default()
}

/// Formats a port as a header value. The two usual ports need no allocation.
pub(crate) fn port_header(port: u16) -> HeaderValue {
    match port {
        80 => HeaderValue::from_static("80"),
        443 => HeaderValue::from_static("443"),
        other => HeaderValue::from(other),
    }
}

/// Headers that apply to a single HTTP message. They are not copied into a request that the
/// balancer makes by itself, nor out of the response to one.
pub(crate) const PER_MESSAGE_HEADERS: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The headers whose information is repeated in the `Forwarded` header.
const REPEATED_IN_FORWARDED: [&str; 3] =
    ["x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"];
pub(crate) const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
