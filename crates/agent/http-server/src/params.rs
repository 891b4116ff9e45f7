//! Percent-decoding and query strings with Go's rules.
//! Invariant: any bytes can be parsed. A malformed pair is ignored, as in Go.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tribune_ordering::Order as _;

/// The parameters of a query string, in the order they were sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params(Vec<(String, String)>);

impl Params {
    /// Bytes that are not UTF-8 become U+FFFD: no parameter is binary.
    pub fn parse(query: &str) -> Params {
        let pairs = query
            .split('&')
            .filter(|pair| !pair.is_empty() && !pair.contains(';'));
        let decoded = pairs.filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((decode_plus(name)?, decode_plus(value)?))
        });
        Params(decoded.collect())
    }

    /// Adds a parameter at the end.
    pub fn push(&mut self, name: &str, value: String) {
        self.0.push((name.to_owned(), value));
    }

    /// The first value of `name`; empty if it is absent.
    #[inline]
    pub fn get(&self, name: &str) -> &str {
        self.find(name).unwrap_or_default()
    }

    /// The same for a value that others can read later: it ends before a misplaced token.
    pub fn public(&self, name: &str) -> &str {
        split_at_token(self.get(name)).0
    }

    /// A script that appends `?token=` to a URL with parameters makes it a part of the last one:
    /// of its name, if that has no value and the `=` is escaped.
    pub fn misplaced_token(&self) -> Option<&str> {
        self.0
            .iter()
            .find_map(|(name, value)| split_at_token(value).1.or(split_at_token(name).1))
    }

    /// True if `name` is present, with or without a value.
    #[inline]
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// True if a switch is present, and not turned off. Consul's own routes use `has` instead.
    #[inline]
    pub fn is_on(&self, name: &str) -> bool {
        self.has(name) && !self.is_off(name)
    }

    /// True for a value such as `false` or `0`.
    pub fn is_off(&self, name: &str) -> bool {
        let value = self.get(name);
        ["false", "f", "0", "no", "off"]
            .iter()
            .any(|off| value.eq_ignore_ascii_case(off))
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|(key, _)| key != name);
    }

    /// The first value of `name`, if it is present.
    #[inline]
    pub fn find(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub fn all<'a>(&'a self, name: &'static str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// The query string Go would write: sorted by name, escaped. It has no token.
    pub fn encode(&self) -> String {
        let mut pairs: Vec<_> = self
            .0
            .iter()
            .filter(|(name, _)| !name.to_lowercase().contains("token"))
            .collect();
        pairs.order_by(|one, other| one.0.cmp(&other.0));
        let texts: Vec<_> = pairs
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name), escape(value)))
            .collect();
        texts.join("&")
    }
}

fn split_at_token(value: &str) -> (&str, Option<&str>) {
    const NAME: &str = "token=";
    let split = value.match_indices('?').find_map(|(at, _)| {
        let (name, token) = value.get(at + 1..)?.split_at_checked(NAME.len())?;
        name.eq_ignore_ascii_case(NAME)
            .then_some((value.get(..at)?, Some(token)))
    });
    split.unwrap_or((value, None))
}

/// The characters that Go escapes in a query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b' ');

fn escape(text: &str) -> String {
    percent_encode(text.as_bytes(), ESCAPED)
        .to_string()
        .replace(' ', "+")
}

/// The target of a request for the log, without secrets: tokens are in the query or, by an old API,
/// in the path.
pub fn shown_target(path: &str, query: &str) -> String {
    let mut target = match path.match_indices('/').nth(3) {
        Some((end, _)) if path.starts_with("/v1/acl/") => {
            format!("{}/{HIDDEN}", path.get(..end).unwrap_or_default())
        }
        // A client library escapes the `?` of what it takes for a path.
        _ => match path.to_ascii_lowercase().find("%3ftoken") {
            Some(end) => format!("{}%3F{HIDDEN}", path.get(..end).unwrap_or_default()),
            None => path.to_owned(),
        },
    };
    for (number, pair) in query.split('&').filter(|pair| !pair.is_empty()).enumerate() {
        target.push(if number == 0 { '?' } else { '&' });
        let name = pair.split('=').next().unwrap_or_default();
        let is_secret = |name: String| name == "accessor" || name.to_lowercase().contains("token");
        // A client may put `?` or `;` in place of `&`.
        let has_token = |pair: String| pair.to_lowercase().contains("token=");
        match decode_plus(name).is_none_or(is_secret) || decode_plus(pair).is_none_or(has_token) {
            true if decode_plus(name).is_some_and(has_token) => target.push_str(HIDDEN),
            true => target.extend([name, "=", HIDDEN]),
            false => target.push_str(pair),
        }
    }
    target
}

const HIDDEN: &str = "<hidden>";

fn decode_plus(text: &str) -> Option<String> {
    if !text.bytes().any(|byte| matches!(byte, b'+' | b'%')) {
        return Some(text.to_owned());
    }
    let text = text.replace('+', " ");
    let bytes = decode_percent(text.as_bytes())?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The bytes of a percent-encoded text; `None` if an escape is malformed.
pub fn decode_percent(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !text.contains(&b'%') {
        return Some(Cow::Borrowed(text));
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, after)) = rest.split_first() {
        if *first != b'%' {
            bytes.push(*first);
            rest = after;
            continue;
        }
        let high = hex(*after.first()?)?;
        let low = hex(*after.get(1)?)?;
        bytes.push(high * 16 + low);
        rest = after.get(2..)?;
    }
    Some(Cow::Owned(bytes))
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit)
        .to_digit(16)
        .and_then(|value| u8::try_from(value).ok())
}

/// False if the path has control characters, which would end up in logs and terminals. Bytes that
/// are not UTF-8 are allowed, because existing keys have them.
pub fn is_printable(path: &[u8]) -> bool {
    path.iter().all(u8::is_ascii_graphic)
        || !String::from_utf8_lossy(path).chars().any(is_unprintable)
}

fn is_unprintable(symbol: char) -> bool {
    let invisible = matches!(
        symbol,
        '\u{a0}' | '\u{ad}' | '\u{1680}' | '\u{2000}'..='\u{200f}' | '\u{2028}'..='\u{202f}'
            | '\u{205f}'..='\u{206f}' | '\u{3000}' | '\u{feff}' | '\u{e000}'..='\u{f8ff}'
    );
    symbol.is_control() || invisible
}
