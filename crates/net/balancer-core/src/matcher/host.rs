//! The host of a request: whether it is one, and whether a route is for it.

use std::net::Ipv6Addr;

/// True for a name or an address, with or without a port.
///
/// Source: RFC 9110, section 7.2; RFC 3986, section 3.2.2.
pub fn is_valid(host: &[u8]) -> bool {
    let port_bytes = host
        .iter()
        .rev()
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let name = host
        .split_at(host.len() - port_bytes)
        .0
        .strip_suffix(b":")
        .unwrap_or(host);
    let is_of_name = |byte: &u8| {
        matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'$'..=b'.' | b'A'..=b'Z')
            || b"_~!;=".contains(byte)
    };
    match name {
        [b'[', address @ .., b']'] => {
            let mut parts = str::from_utf8(address).unwrap_or_default().splitn(2, '%');
            parts
                .next()
                .is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
                && parts.all(|zone| zone.as_bytes().iter().all(is_of_name))
        }
        name => name.iter().all(is_of_name),
    }
}

/// True if a host fits a pattern, with or without its port. A `*` there stands for any text,
/// but as the first or last label it does not stand for none.
pub fn matches(pattern: &str, host: &str) -> bool {
    let is_same =
        |part: Option<&str>, text| part.is_some_and(|part| part.eq_ignore_ascii_case(text));
    [name(host), host]
        .into_iter()
        .any(|host| match pattern.split_once('*') {
            None => host.eq_ignore_ascii_case(pattern),
            Some((start, end)) => {
                let is_label = start.is_empty() && end.starts_with('.')
                    || start.ends_with('.') && end.is_empty();
                host.len() >= start.len() + usize::from(is_label) + end.len()
                    && is_same(host.get(..start.len()), start)
                    && is_same(host.get(host.len() - end.len()..), end)
            }
        })
}

/// The host without its port and its last dot.
pub fn name(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_end_matches('.')
}

/// The service in `web` or `web.service.consul`. None for one of another datacenter, such as
/// `web.service.dc2.consul`.
pub fn named_service(host: &str) -> Option<String> {
    let mut labels = name(host).split('.');
    let name = labels
        .next()
        .filter(|name| !name.is_empty() && !name.starts_with('['))?;
    let is_service = labels
        .next()
        .is_none_or(|label| label.eq_ignore_ascii_case("service"));
    let names_datacenter = labels.next().is_some()
        && labels
            .next_back()
            .is_some_and(|last| last.eq_ignore_ascii_case("consul"));
    // The servers themselves are not a service for clients of a balancer.
    let is_allowed = name.len() <= NAME_BYTES_MAX && !name.eq_ignore_ascii_case("consul");
    (is_service && !names_datacenter && is_allowed).then(|| name.to_ascii_lowercase())
}

/// Longer names are not host names. Source: RFC 1035, section 2.3.4.
const NAME_BYTES_MAX: usize = 255;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_a_name_or_an_address_with_an_optional_port() {
        for host in [
            "web",
            "a_b.c-d.:80",
            "10.0.0.1",
            "[::1]:80",
            "[fe80::1%25eth0]",
            "a%2Fb",
            "web:",
        ] {
            assert!(is_valid(host.as_bytes()), "{host}");
        }
        for host in [
            "a b", "a/b", "a?", "a#", "u@web", "web:port", "a:1:2", "::1", "[a]", "a\"", "ü",
        ] {
            assert!(!is_valid(host.as_bytes()), "{host}");
        }
    }

    #[test]
    fn a_pattern_ignores_case_the_port_and_the_last_dot() {
        for (pattern, host, expected) in [
            ("shop.example", "Shop.Example.:80", true),
            ("shop.example:80", "shop.example:80", true),
            ("shop.example:80", "shop.example:81", false),
            ("*.example", "www.EXAMPLE:80", true),
            ("*.example", "example", false),
            ("*.example", ".example", false),
            ("web.ingress.*", "web.ingress.", false),
            ("*", "", true),
            ("web.ingress.*", "web.ingress.consul", true),
            ("web.*.example", "web.example", false),
            ("[::1]", "[::1]:80", true),
        ] {
            assert_eq!(matches(pattern, host), expected, "{pattern} {host}");
        }
    }
}
