//! The cookie that keeps a client at one split and one instance. Its value consists of hashes of
//! their names, so it means the same on every balancer, and shows no name or address.

use hyper::HeaderMap;
use hyper::header::{COOKIE, HeaderValue, SET_COOKIE};
use tribune_balancer::selection::hash_of;
use tribune_routes::model::{BackendKey, Forward, SameSite, StickyCookie, Subset};

pub(crate) struct Sticky {
    name: String,
    /// What follows the value in `Set-Cookie`.
    attributes: String,
    /// What stands for each split.
    marks: Vec<u64>,
}

/// What a cookie says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Affinity {
    /// Its position.
    pub split: usize,
    pub pin: u64,
}

impl Sticky {
    pub fn new(forward: &Forward) -> Option<Sticky> {
        let cookie = forward.sticky.as_ref()?;
        let marks = forward
            .splits
            .iter()
            .map(|split| mark_of(&split.backend))
            .collect();
        Some(Sticky {
            name: cookie.name.clone(),
            attributes: attributes(cookie),
            marks,
        })
    }

    /// A client may have cookies of this name for other routes too.
    pub fn read(&self, headers: &HeaderMap) -> Option<Affinity> {
        let pairs = headers.get(COOKIE)?.as_bytes().split(|byte| *byte == b';');
        let mut values = pairs.filter_map(|pair| {
            pair.trim_ascii()
                .strip_prefix(self.name.as_bytes())?
                .strip_prefix(b"=")
        });
        values.find_map(|value| {
            let (mark, pin) = str::from_utf8(value).ok()?.split_at_checked(MARK_DIGITS)?;
            let [mark, pin] = [mark, pin].map(|digits| u64::from_str_radix(digits, 16).ok());
            let split = self.marks.iter().position(|known| Some(*known) == mark)?;
            Some(Affinity { split, pin: pin? })
        })
    }

    pub fn write(&self, affinity: Affinity, headers: &mut HeaderMap) {
        let Some(mark) = self.marks.get(affinity.split) else {
            return;
        };
        let name = &self.name;
        let pin = affinity.pin;
        let attributes = &self.attributes;
        let cookie = format!("{name}={mark:0MARK_DIGITS$x}{pin:016x}{attributes}");
        if let Ok(cookie) = HeaderValue::try_from(cookie) {
            drop(headers.try_append(SET_COOKIE, cookie));
        }
    }
}

/// It stays the same when the shares or the order of the splits change.
fn mark_of(key: &BackendKey) -> u64 {
    let subset = match &key.subset {
        Subset::All => Vec::new(),
        Subset::Selected { tags, filter } => tags.iter().chain([filter]).collect(),
        Subset::Declared(name) => vec![name],
    };
    let names = [&key.service].into_iter().chain(subset);
    names.fold(key.port.unwrap_or(0).into(), |hash, name| {
        hash_of(name.as_bytes(), hash)
    }) >> 32
}

/// Source: RFC 6265, section 4.1.
fn attributes(cookie: &StickyCookie) -> String {
    let same_site = |site| match site {
        SameSite::None => "; SameSite=None",
        SameSite::Lax => "; SameSite=Lax",
        SameSite::Strict => "; SameSite=Strict",
    };
    let mut text = format!("; Path={}", cookie.path.as_deref().unwrap_or("/"));
    text.extend(
        cookie
            .domain
            .iter()
            .map(|domain| format!("; Domain={domain}")),
    );
    text.extend(
        cookie
            .max_age
            .map(|age| format!("; Max-Age={}", age.as_secs())),
    );
    text.extend(cookie.is_http_only.then_some("; HttpOnly"));
    text.extend(cookie.is_secure.then_some("; Secure"));
    text.extend(cookie.same_site.map(same_site));
    text
}

const MARK_DIGITS: usize = 8;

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
            headers.insert(COOKIE, others.parse().unwrap());
            prop_assert_eq!(sticky.read(&headers), None);
            headers.insert(COOKIE, format!("{others}; {own}").parse().unwrap());
            prop_assert_eq!(sticky.read(&headers), Some(affinity));
        }
    }
}
