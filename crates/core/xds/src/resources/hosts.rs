//! Groups the routes of a table by host, so that Envoy matches hosts as the built-in proxy does:
//! ignoring case, and with or without a port or a trailing dot.

use regex_syntax::escape;

use crate::messages::{Route, VirtualHost, message, regex};

const ANY_HOST: &str = "*";

/// Groups routes into Envoy's virtual hosts. Each route comes with its host pattern, the most
/// specific first.
///
/// The caller must set `ignore_port_in_host_matching` on the route table. Otherwise a request for
/// `example.com:8080` would not match the virtual host `example.com`.
pub(super) fn virtual_hosts(routes: Vec<(&str, Route)>) -> Vec<VirtualHost> {
    // Envoy is configured to ignore a request's port when it chooses a virtual host, so a virtual
    // host cannot express a pattern with a port. If any pattern has one, put all routes into a
    // single virtual host, and let each route test the request's host with a regular expression.
    if routes.iter().any(|(pattern, _)| pattern.contains(':')) {
        let routes: Vec<_> = routes.into_iter().map(with_host_condition).collect();
        return vec![message!(VirtualHost {
            name: ANY_HOST,
            domains: [ANY_HOST.to_owned()],
            routes
        })];
    }
    let mut hosts = Vec::<VirtualHost>::new();
    for (pattern, route) in routes {
        let name = if pattern.is_empty() {
            ANY_HOST
        } else {
            pattern
        };
        match hosts.iter_mut().find(|host| host.name == name) {
            Some(host) => host.routes.push(route),
            None => hosts.push(message!(VirtualHost {
                name,
                domains: [name.to_owned()],
                routes: [route]
            })),
        }
    }
    add_domains_with_trailing_dot(&mut hosts);
    hosts
}

/// Makes each host match with a trailing dot too, unless another virtual host has that name. Envoy
/// rejects a table with a duplicate domain.
fn add_domains_with_trailing_dot(hosts: &mut [VirtualHost]) {
    let names: Vec<_> = hosts.iter().map(|host| host.name.clone()).collect();
    for host in hosts {
        if host.name.ends_with(['*', '.']) {
            continue;
        }
        let with_dot = format!("{}.", host.name);
        if !names.contains(&with_dot) {
            host.domains.push(with_dot);
        }
    }
}

/// Restricts a route to the requests whose host matches `pattern`. An empty pattern matches all.
fn with_host_condition((pattern, mut route): (&str, Route)) -> Route {
    // The first `*` is a wildcard, and all other characters stand for themselves.
    let host_regex = pattern
        .splitn(2, '*')
        .map(escape)
        .collect::<Vec<_>>()
        .join(".*");
    // Ignore case, and allow trailing dots and a port after the host.
    let string_match = regex(format!(r"(?i:{host_regex})\.*(?::[0-9]*)?"));
    if !pattern.is_empty()
        && let Some(condition) = &mut route.r#match
    {
        condition.headers.push(message!(HeaderMatcher {
            name: ":authority",
            string_match
        }));
    }
    route
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::RouteMatch;

    fn hosts_of(patterns: &[&str]) -> Vec<VirtualHost> {
        let route = message!(Route {
            r#match: RouteMatch::default()
        });
        virtual_hosts(
            patterns
                .iter()
                .map(|pattern| (*pattern, route.clone()))
                .collect(),
        )
    }

    #[test]
    fn a_name_also_stands_for_the_one_with_a_last_dot() {
        let hosts = hosts_of(&["a.b", "*.b", "*.b", "c", "c.", "a.ingress.*"]);
        let domains: Vec<_> = hosts.iter().map(|host| host.domains.join(" ")).collect();
        assert_eq!(domains, ["a.b a.b.", "*.b *.b.", "c", "c.", "a.ingress.*"]);
    }

    #[test]
    fn with_a_port_in_one_pattern_all_match_as_in_the_built_in_proxy() {
        let patterns = ["a.b:81", "a.b", "*.b", "*.b:81", "a.ingress.*", "*"];
        for (pattern, route) in patterns.iter().zip(&hosts_of(&patterns)[0].routes) {
            let matcher = route.r#match.as_ref().unwrap().headers[0]
                .string_match
                .as_ref()
                .unwrap();
            let text = &matcher.safe_regex.as_ref().unwrap().regex;
            let whole = regex::Regex::new(&format!("^(?:{text})$")).unwrap();
            for host in [
                "a.b",
                "A.B.:81",
                "a.b:81",
                "x.b:80",
                "x.b:81",
                "b",
                "a.ingress.c:1",
                "axb",
            ] {
                let expected = tribune_balancer_core::matcher::host::matches(pattern, host);
                assert_eq!(whole.is_match(host), expected, "{pattern} {host}");
            }
        }
    }
}
