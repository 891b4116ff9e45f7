//! Parses the URLs of HTTP checks and resolves redirects, with errors worded as in Go.
//! Invariant: a parsed URL has a host, a port and a path that are valid in a request.

use std::net::IpAddr;
use std::str::FromStr as _;

use hyper::http::uri::Authority;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// A parsed URL.
#[derive(Clone, Debug)]
pub(super) struct Url {
    pub is_tls: bool,
    /// `user:password`, if given.
    pub user: Option<String>,
    /// Host and port as written, for the `Host` header.
    pub authority: Authority,
    /// Path and query, starting with a slash.
    pub path: String,
}

/// Why a URL is invalid. These errors never contain a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum UrlError {
    #[error("unsupported protocol scheme \"{0}\"")]
    UnsupportedScheme(String),
    #[error("http: no Host in request URL")]
    NoHost,
    #[error("net/url: invalid userinfo")]
    InvalidUser,
    #[error("invalid character in host name {0:?}")]
    InvalidHost(String),
    #[error("invalid port {0:?} after host")]
    InvalidPort(String),
}

/// The characters that a path or query must escape.
const MUST_ESCAPE: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Replaces the password in a URL with `***`, as Go's HTTP client does. The URL may lack a scheme,
/// as in `user:password@host:port`.
pub fn without_password(text: &str) -> String {
    hide_password(text, text.to_owned())
}

/// Replaces the password of `url` with `***` wherever `text` quotes it, whether escaped or not.
pub(super) fn hide_password(url: &str, text: String) -> String {
    let Some(password) = password(url) else {
        return text;
    };
    let text = text.replace(&format!(":{password}@"), ":***@");
    text.replace(&format!(":{}@", printed(password)), ":***@")
}

/// Finds the password in a URL. Users forget to escape passwords, so one that contains `/`, `?` or
/// `#` is recognised too, and is taken to end at the last `@`.
fn password(url: &str) -> Option<&str> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let (user_info, _) = match authority.rsplit_once('@') {
        Some(parts) => parts,
        None => {
            // There is no `@` before the first `/`, `?` or `#`. Either the URL has no password, as
            // in `host:80/path`, or the password contains one of those characters, as in
            // `user:pa/ss@host`.
            let (_, port) = authority.split_once(':')?;
            let is_port = port.bytes().all(|byte| byte.is_ascii_digit());
            if is_port || authority.starts_with('[') {
                return None;
            }
            rest.rsplit_once('@')?
        }
    };
    user_info
        .split_once(':')
        .map(|(_, password)| password)
        .filter(|password| !password.is_empty())
}

/// Parses an absolute URL. The error does not contain the URL.
pub(super) fn parse(text: &str) -> Result<Url, UrlError> {
    let (scheme, rest) = split_scheme(text).unwrap_or(("", text));
    let is_tls = match scheme.to_ascii_lowercase().as_str() {
        "http" => false,
        "https" => true,
        _ => return Err(UrlError::UnsupportedScheme(scheme.to_owned())),
    };
    let rest = rest.strip_prefix("//").ok_or(UrlError::NoHost)?;
    let authority_end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(authority_end);
    let (user, authority) = match authority.rsplit_once('@') {
        Some((user, authority)) => (Some(user.to_owned()), authority),
        // The password contains an unescaped `/`, `?` or `#`, which has cut the authority short.
        None if password(text).is_some() => return Err(UrlError::InvalidUser),
        None => (None, authority),
    };
    let authority = parse_authority(authority)?;
    Ok(Url {
        is_tls,
        user,
        authority,
        path: request_path(path),
    })
}

/// Parses `host` or `host:port`.
fn parse_authority(authority: &str) -> Result<Authority, UrlError> {
    if authority.is_empty() || authority.starts_with(':') {
        return Err(UrlError::NoHost);
    }
    let authority =
        Authority::from_str(authority).map_err(|_| UrlError::InvalidHost(authority.to_owned()))?;
    let colon_and_port = authority
        .as_str()
        .strip_prefix(authority.host())
        .unwrap_or_default();
    let has_port = colon_and_port.len() > ":".len();
    if has_port && authority.port_u16().is_none() {
        return Err(UrlError::InvalidPort(colon_and_port.to_owned()));
    }
    Ok(authority)
}

/// The target of a redirect from `base` to `location`.
pub(super) fn join(base: &Url, location: &str) -> Result<Url, UrlError> {
    if split_scheme(location).is_some() {
        return parse(location);
    }
    if location.starts_with("//") {
        return parse(&format!("{}:{location}", base.scheme()));
    }
    let (base_path, _) = base.path.split_once('?').unwrap_or((&base.path, ""));
    let path = if location.starts_with('/') {
        location.to_owned()
    } else if location.starts_with('?') || location.starts_with('#') || location.is_empty() {
        format!("{base_path}{location}")
    } else {
        let directory = base_path
            .rsplit_once('/')
            .map_or("", |(directory, _)| directory);
        format!("{directory}/{location}")
    };
    Ok(Url {
        path: request_path(&path),
        ..base.clone()
    })
}

/// True if a host equals a domain or is a subdomain of it.
pub(super) fn is_within(host: &str, domain: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let domain = domain.to_ascii_lowercase();
    if host == domain {
        return true;
    }

    // IP addresses have no subdomains. `:` and `%` mark an IPv6 address, perhaps with a zone.
    let is_address = host.parse::<IpAddr>().is_ok() || domain.parse::<IpAddr>().is_ok();
    if is_address || host.contains([':', '%']) {
        return false;
    }
    host.strip_suffix(&domain)
        .is_some_and(|rest| rest.ends_with('.'))
}

impl Url {
    pub fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }

    /// Host and port to connect to.
    pub fn address(&self) -> String {
        let port = self
            .authority
            .port_u16()
            .unwrap_or(if self.is_tls { 443 } else { 80 });
        format!("{}:{port}", self.host())
    }

    /// The URL's host. An IPv6 address includes its brackets.
    pub fn host(&self) -> &str {
        self.authority.host()
    }
}

/// Percent-encodes unsafe characters, so that a URL looks as it does in Go's error messages.
pub(super) fn printed(text: &str) -> String {
    utf8_percent_encode(text, MUST_ESCAPE).to_string()
}

/// Splits a URL at the colon after its scheme. Returns `None` if the URL has no valid scheme.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let starts_with_letter = scheme.starts_with(|symbol: char| symbol.is_ascii_alphabetic());
    let in_scheme = |symbol: char| symbol.is_ascii_alphanumeric() || "+-.".contains(symbol);
    if starts_with_letter && scheme.chars().all(in_scheme) {
        Some((scheme, rest))
    } else {
        None
    }
}

/// Builds the path and query for a request line: resolves `.` and `..`, and drops the fragment.
fn request_path(text: &str) -> String {
    let (text, _) = text.split_once('#').unwrap_or((text, ""));
    let (path, query) = text.split_at(text.find('?').unwrap_or(text.len()));
    let mut parts: Vec<&str> = Vec::new();
    let relative_path = path.strip_prefix('/').unwrap_or(path);
    for part in relative_path.split('/') {
        match part {
            "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        // The path names a directory, so it must end with a slash.
        parts.push("");
    }
    printed(&format!("/{}{query}", parts.join("/")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parts(text: &str) -> Result<String, String> {
        parse(text).map_err(|why| why.to_string()).map(|url| {
            format!(
                "{} {} {} {}",
                url.scheme(),
                url.address(),
                url.authority,
                url.path
            )
        })
    }

    #[test]
    fn urls_are_split_into_their_parts() {
        for (text, expected) in [
            ("http://a", "http a:80 a /"),
            ("https://a:8443/x?y=1#z", "https a:8443 a:8443 /x?y=1"),
            ("HTTP://[::1]:80/a b", "http [::1]:80 [::1]:80 /a%20b"),
            ("http://u:p@h/a/../b/./c/..", "http h:80 h /b/"),
            ("http://h?q", "http h:80 h /?q"),
            ("https://[::1]:/", "https [::1]:443 [::1]: /"),
        ] {
            assert_eq!(parts(text), Ok(expected.to_owned()), "{text}");
        }
        for (text, expected) in [
            ("not a url", "unsupported protocol scheme \"\""),
            ("ftp://a", "unsupported protocol scheme \"ftp\""),
            ("http:///x", "http: no Host in request URL"),
            ("http://:80/x", "http: no Host in request URL"),
            ("http://a b/", "invalid character in host name \"a b\""),
            ("http://a:99999/", "invalid port \":99999\" after host"),
        ] {
            assert_eq!(parts(text), Err(expected.to_owned()), "{text}");
        }
    }

    #[test]
    fn a_password_is_not_shown() {
        for (url, expected) in [
            ("http://joe:s3cret@h:1/x?y", "http://joe:***@h:1/x?y"),
            ("https://joe:a@b:c@h/", "https://joe:***@h/"),
            // The password is not escaped, which makes the URL invalid.
            ("http://joe:a/b?c#d@h/", "http://joe:***@h/"),
            ("joe:s3cret@h:1", "joe:***@h:1"),
            ("tcp://joe:s3cret@h:1", "tcp://joe:***@h:1"),
            ("http://joe@h/", "http://joe@h/"),
            ("http://h:80/mail?to=a:b@c", "http://h:80/mail?to=a:b@c"),
            ("http://[::1]/mail?to=a@c", "http://[::1]/mail?to=a@c"),
            ("h:1", "h:1"),
        ] {
            assert_eq!(without_password(url), expected);
        }
        let url = "http://joe:a b@h/";
        let printed = "Get \"http://joe:a%20b@h/\": refused";
        let expected = "Get \"http://joe:***@h/\": refused";
        assert_eq!(hide_password(url, printed.to_owned()), expected);
        assert_eq!(
            parse("http://joe:a/b@h/").unwrap_err().to_string(),
            "net/url: invalid userinfo"
        );
    }

    #[test]
    fn redirections_lead_where_a_browser_would_go() {
        let base = parse("http://h:81/a/b?q=1").unwrap();
        for (location, expected) in [
            ("/x", "http h:81 h:81 /x"),
            ("c", "http h:81 h:81 /a/c"),
            ("../c?d", "http h:81 h:81 /c?d"),
            ("?z", "http h:81 h:81 /a/b?z"),
            ("//o/x", "http o:80 o /x"),
            ("https://o/x", "https o:443 o /x"),
        ] {
            let url = join(&base, location).unwrap();
            let found = format!(
                "{} {} {} {}",
                url.scheme(),
                url.address(),
                url.authority,
                url.path
            );
            assert_eq!(found, expected, "{location}");
        }
    }

    #[test]
    fn a_host_is_within_its_own_domain_only() {
        for (host, domain, expected) in [
            ("example.com", "example.com", true),
            ("EXAMPLE.com", "example.COM", true),
            ("a.b.example.com", "example.com", true),
            ("badexample.com", "example.com", false),
            ("example.com", "a.example.com", false),
            ("example.com.bad.org", "example.com", false),
            ("10.0.0.1", "10.0.0.1", true),
            ("10.0.0.1", "0.0.1", false),
            ("9.10.0.0.1", "10.0.0.1", false),
            ("::1", "::1", true),
            ("fe80::a.example.com", "example.com", false),
            ("", "example.com", false),
        ] {
            assert_eq!(is_within(host, domain), expected, "{host} within {domain}");
        }
    }

    proptest! {
        #[test]
        fn a_parsed_url_is_valid_in_a_request(
            text in "(https?://)?[ -~é\\n]{0,40}",
            next in ".{0,20}",
        ) {
            if let Ok(url) = parse(&text) {
                prop_assert!(url.path.parse::<hyper::Uri>().is_ok(), "{}", url.path);
                if let Ok(next) = join(&url, &next) {
                    prop_assert!(next.path.parse::<hyper::Uri>().is_ok(), "{}", next.path);
                }
            }
        }
    }
}
