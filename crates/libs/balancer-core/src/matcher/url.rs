//! Splits a URL into its parts, and hides its login. Nothing is decoded or normalized.
//!
//! Source: RFC 3986, section 3.

use std::borrow::Cow;

use super::host;

/// The parts of a URL. A missing part is an empty string. The type does not implement `Debug`,
/// because the login is secret.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Url<'a> {
    pub scheme: &'a str,
    /// The user and the password.
    pub login: Option<&'a str>,
    /// The host, including the port if the URL has one.
    pub host: &'a str,
    pub path: &'a str,
    pub query: &'a str,
}

impl<'a> Url<'a> {
    /// Splits any string, without validating it. A string with no scheme starts with the host.
    pub fn split(text: &'a str) -> Url<'a> {
        let (scheme, rest) = split_scheme(text).unwrap_or(("", text));
        let (rest, _fragment) = rest.split_once('#').unwrap_or((rest, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (login, host) = match authority.rsplit_once('@') {
            Some((login, host)) => (Some(login), host),
            None => (None, authority),
        };
        Url {
            scheme,
            login,
            host,
            path,
            query,
        }
    }

    /// Parses the URL of an HTTP server that Tribune calls. Returns `None` if the scheme, the host
    /// or the port is invalid.
    pub fn of_server(text: &'a str) -> Option<Url<'a>> {
        let url = Url::split(text);
        // An unescaped `#` or `?` in a password ends the authority early. In
        // `http://user:12#34@host`, for example, `user:12` would be mistaken for a host and a port.
        let is_login_cut_short = url.path.is_empty() && query_and_fragment(text).contains('@');
        if url.port().is_none() || !url.has_valid_host() || is_login_cut_short {
            return None;
        }
        Some(url)
    }

    pub fn has_valid_host(&self) -> bool {
        !host::name(self.host).is_empty() && host::is_valid(self.host.as_bytes())
    }

    pub fn has_port(&self) -> bool {
        // An IPv6 address, such as `[::1]`, contains colons even without a port.
        self.host.contains(':') && !self.host.ends_with(']')
    }

    pub fn is_https(&self) -> bool {
        self.scheme.eq_ignore_ascii_case("https")
    }

    /// Returns the port that an HTTP client connects to, or `None` if the scheme is not HTTP or
    /// HTTPS, or the port is invalid.
    pub fn port(&self) -> Option<u16> {
        if !self.is_https() && !self.scheme.eq_ignore_ascii_case("http") {
            return None;
        }
        if !self.has_port() {
            return Some(if self.is_https() { 443 } else { 80 });
        }
        let (_, port) = self.host.rsplit_once(':')?;
        port.parse().ok()
    }

    /// Returns the path and the query, as they appear in an HTTP request line.
    pub fn target(&self) -> String {
        let path = if self.path.is_empty() { "/" } else { self.path };
        if self.query.is_empty() {
            path.to_owned()
        } else {
            format!("{path}?{}", self.query)
        }
    }
}

/// Replaces the `user:password@` part of the URL `text` with `replacement`, so that the URL can be
/// shown without revealing the password.
///
/// Everything between the scheme and the last `@` is replaced. [`Url::split`] would stop too early
/// if the password contains an unescaped `/`, `?` or `#`, and a part of the password would stay
/// visible.
pub fn replace_login<'a>(text: &'a str, replacement: &str) -> Cow<'a, str> {
    let Some((before, rest)) = text.rsplit_once('@') else {
        return text.into();
    };
    match split_scheme(before) {
        Some((scheme, _)) => format!("{scheme}://{replacement}{rest}").into(),
        None => format!("{replacement}{rest}").into(),
    }
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once("://")
        .filter(|(scheme, _)| !scheme.contains(['/', '?', '#', ':', '@']))
}

fn query_and_fragment(text: &str) -> &str {
    let (_, after_path) = text.split_once(['?', '#']).unwrap_or_default();
    after_path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_string_splits() {
        for (text, expected) in [
            (
                "https://a:b@c@web:1/@x?y=/z?#w",
                ["https", "a:b@c", "web:1", "/@x", "y=/z?"],
            ),
            (
                "web?to=https://c.org",
                ["", "", "web", "", "to=https://c.org"],
            ),
            ("http://[::1]#/x?y", ["http", "", "[::1]", "", ""]),
            ("/check?a", ["", "", "", "/check", "a"]),
            ("", [""; 5]),
        ] {
            let Url {
                scheme,
                login,
                host,
                path,
                query,
            } = Url::split(text);
            assert_eq!(
                [scheme, login.unwrap_or_default(), host, path, query],
                expected
            );
        }
    }

    #[test]
    fn a_server_has_a_scheme_a_host_and_a_port() {
        let port = |text| Url::of_server(text).and_then(|url| url.port());
        assert_eq!(port("HTTPS://ann:pw@[::1]/a?b=@"), Some(443));
        assert_eq!(port("http://[::1]:81"), Some(81));
        assert_eq!(port("http://web"), Some(80));
        for text in [
            "web",
            "ftp://web",
            "http://:80",
            "http://web:65536",
            "http://ann:12#3@web/",
        ] {
            assert_eq!(port(text), None, "{text}");
        }
    }

    #[test]
    fn no_part_of_a_password_is_left() {
        for (text, expected) in [
            ("http://ann:se/sa@m#e@web/a", "http://X@web/a"),
            ("ann:se://same@web", "X@web"),
            ("http://web/a", "http://web/a"),
        ] {
            assert_eq!(replace_login(text, "X@"), expected);
        }
    }
}
