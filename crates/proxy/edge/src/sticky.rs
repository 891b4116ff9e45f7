//! The cookie that keeps a client at one split and one instance. A *split* is one of the backends
//! among which a route divides its traffic.
//!
//! The cookie's value is a hash of the split in 8 hex digits, followed by a hash of the instance in
//! 16. So it means the same on every balancer, and shows no name or address.

use hyper::HeaderMap;
use hyper::header::{COOKIE, HeaderValue, SET_COOKIE};
use tribune_balancer::selection::hash_of;
use tribune_routes::model::{BackendKey, Forward, SameSite, StickyCookie, Subset};

/// Reads and writes the sticky cookie of one route.
pub(crate) struct Sticky {
    name: String,
    /// The cookie attributes, such as `; Path=/`, that follow the value in `Set-Cookie`.
    attributes: String,
    /// One hash for each of the route's backends, in the same order. The cookie names a backend by
    /// its hash.
    split_hashes: Vec<u64>,
}

/// The content of a sticky cookie: the backend and the instance to which a client should return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Affinity {
    /// The index of the backend that the sticky cookie names, in the route's list of backends.
    pub split: usize,
    /// A hash that identifies the service instance to which the client's requests should go.
    pub pin: u64,
}

impl Sticky {
    pub fn new(forward: &Forward) -> Option<Sticky> {
        let cookie = forward.sticky.as_ref()?;
        let split_hashes = forward
            .splits
            .iter()
            .map(|split| split_hash(&split.backend))
            .collect();
        Some(Sticky {
            name: cookie.name.clone(),
            attributes: attributes(cookie),
            split_hashes,
        })
    }

    /// Returns the backend and the instance that the request's sticky cookie names. A client may
    /// send several cookies with the same name for different routes, so this uses the first that
    /// names one of this route's backends.
    ///
    /// Backends have the same hash if they differ only in their protections or weights.
    /// `has_instance` then says which of them has the client's instance.
    pub fn read(
        &self,
        headers: &HeaderMap,
        has_instance: impl Fn(Affinity) -> bool,
    ) -> Option<Affinity> {
        let pairs = headers.get(COOKIE)?.as_bytes().split(|byte| *byte == b';');
        let mut values = pairs.filter_map(|pair| {
            pair.trim_ascii()
                .strip_prefix(self.name.as_bytes())?
                .strip_prefix(b"=")
        });
        values.find_map(|value| self.parse_value(value, &has_instance))
    }

    /// Parses a cookie's value. Returns `None` if it is invalid or names no backend of this route.
    fn parse_value(
        &self,
        value: &[u8],
        has_instance: &impl Fn(Affinity) -> bool,
    ) -> Option<Affinity> {
        let value = str::from_utf8(value).ok()?;
        let (split_digits, pin_digits) = value.split_at_checked(SPLIT_HASH_DIGITS)?;
        let wanted = u64::from_str_radix(split_digits, 16).ok()?;
        let pin = u64::from_str_radix(pin_digits, 16).ok()?;
        let mut named = (self.split_hashes.iter().enumerate())
            .filter(|(_, hash)| **hash == wanted)
            .map(|(split, _)| Affinity { split, pin });
        if named.clone().count() > 1 {
            return named.find(|affinity| has_instance(*affinity));
        }
        named.next()
    }

    /// Adds the `Set-Cookie` header for `affinity` to the headers of a response.
    pub fn write(&self, affinity: Affinity, headers: &mut HeaderMap) {
        let Some(hash) = self.split_hashes.get(affinity.split) else {
            return;
        };
        let name = &self.name;
        let pin = affinity.pin;
        let attributes = &self.attributes;
        let cookie = format!("{name}={hash:0SPLIT_HASH_DIGITS$x}{pin:016x}{attributes}");
        if let Ok(cookie) = HeaderValue::try_from(cookie.into_bytes()) {
            drop(headers.try_append(SET_COOKIE, cookie));
        }
    }
}

/// Returns the 32-bit hash by which a sticky cookie names a backend. It depends only on the backend
/// itself, so cookies stay valid if a route's backends are reordered or given other weights.
fn split_hash(key: &BackendKey) -> u64 {
    let subset_texts = match &key.subset {
        Subset::All => Vec::new(),
        Subset::Selected { tags, filter } => tags.iter().chain([filter]).collect(),
        Subset::Declared(name) => vec![name],
    };
    let seed = key.port.unwrap_or(0).into();
    let mut hash = hash_of(key.service.as_bytes(), seed);
    for text in subset_texts {
        hash = hash_of(text.as_bytes(), hash);
    }
    hash >> 32
}

/// Formats the attributes that follow the cookie's value in `Set-Cookie`.
///
/// Source: RFC 6265, section 4.1.
fn attributes(cookie: &StickyCookie) -> String {
    let mut text = format!("; Path={}", cookie.path.as_deref().unwrap_or("/"));
    if let Some(domain) = &cookie.domain {
        text.push_str(&format!("; Domain={domain}"));
    }
    if let Some(age) = cookie.max_age {
        text.push_str(&format!("; Max-Age={}", age.as_secs()));
    }
    if cookie.is_http_only {
        text.push_str("; HttpOnly");
    }
    if cookie.is_secure {
        text.push_str("; Secure");
    }
    match cookie.same_site {
        Some(SameSite::None) => text.push_str("; SameSite=None"),
        Some(SameSite::Lax) => text.push_str("; SameSite=Lax"),
        Some(SameSite::Strict) => text.push_str("; SameSite=Strict"),
        None => {}
    }
    text
}

const SPLIT_HASH_DIGITS: usize = 8;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_cookie_is_read_back_among_any_others(pin: u64, others in "(s=|[a-f0-9é=; ]){0,30}") {
            let cookie = StickyCookie { name: "s".into(), ..StickyCookie::default() };
            let forward = Forward { sticky: Some(cookie), ..Forward::to(BackendKey::of("web")) };
            let (sticky, mut headers) = (Sticky::new(&forward).unwrap(), HeaderMap::new());
            let affinity = Affinity { split: 0, pin };
            sticky.write(affinity, &mut headers);
            let own = headers[SET_COOKIE].to_str().unwrap().split(';').next().unwrap().to_owned();
            headers.insert(COOKIE, others.as_bytes().try_into().unwrap());
            prop_assert_eq!(sticky.read(&headers, |_| true), None);
            let cookies = format!("{others}; {own}");
            headers.insert(COOKIE, cookies.into_bytes().try_into().unwrap());
            prop_assert_eq!(sticky.read(&headers, |_| true), Some(affinity));
        }
    }
}
