//! Finds the service for a request from its host and its path.
//!
//! One path has many spellings, such as `/admin` and `/a/../admin`. So that no spelling gets past a
//! route, paths are normalized first, and a path that could belong to two services is refused.

use std::borrow::Cow;

use serde::Deserialize;

use crate::matcher::{host, path};
use crate::settings::LoadBalancer;

/// A rule that sends requests to a service if they match a host, a path, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Route {
    /// A full host name without a port, or `*.` followed by a suffix. Empty matches any host.
    pub host: String,
    /// The prefix that the request's path must have. Empty matches any path.
    pub path: String,
    pub service: String,
}

/// The value of the `service` setting that selects the service by the host name in each request.
pub const BY_HOST: &str = "*";

/// Where a request goes.
#[derive(Debug, PartialEq, Eq)]
pub struct Destination<'a> {
    pub service: Cow<'a, str>,
    /// The normalized path to forward, if the instance could misinterpret the original one.
    pub path: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteError {
    NoService,
    /// The path is ambiguous: an instance might interpret it as a path of a different route.
    Ambiguous,
}

/// Finds the service for a request with this host and path. The routes in `settings`
/// must have [canonical](path::canonical) paths.
///
/// # Errors
/// Fails if no service matches the request, or if its path could belong to several services.
pub fn destination<'a>(
    settings: &'a LoadBalancer,
    host: &str,
    sent_path: &str,
) -> Result<Destination<'a>, RouteError> {
    let service_for = |path: &str| service_of(settings, host, path);
    let does_path_matter = settings
        .routes
        .iter()
        .any(|route| restricts_path(route) && matches_host(route, host));
    if !does_path_matter {
        let service = service_for(sent_path).ok_or(RouteError::NoService)?;
        return Ok(Destination {
            service,
            path: None,
        });
    }

    let normalized = path::normalized(sent_path);
    // Backends interpret some paths differently, for example those with `%2F` or `;`. So route
    // every possible interpretation of the path, and refuse the request unless all of them give the
    // same result. That result may be `None`, if no service matches.
    let matched_service: Option<_> =
        path::in_all_readings(&normalized, service_for).ok_or(RouteError::Ambiguous)?;
    // Prefer to forward the path exactly as the client sent it. That is safe if normalizing changed
    // nothing but `%` escapes, and both spellings are routed to the same service.
    let differs_only_in_escapes = || !path::has_dots(sent_path);
    let can_keep_path = normalized == sent_path
        || (differs_only_in_escapes() && service_for(sent_path) == matched_service);
    let path = if can_keep_path {
        None
    } else {
        Some(normalized.into_owned())
    };
    Ok(Destination {
        service: matched_service.ok_or(RouteError::NoService)?,
        path,
    })
}

/// False if the route matches every path.
fn restricts_path(route: &Route) -> bool {
    !matches!(route.path.as_str(), "" | "/")
}

fn matches_host(route: &Route, host: &str) -> bool {
    route.host.is_empty() || host::matches(&route.host, host)
}

/// Returns the service of the first route that matches a request, or else the balancer's default
/// service, if it has one.
fn service_of<'a>(settings: &'a LoadBalancer, host: &str, path: &str) -> Option<Cow<'a, str>> {
    let fits = |route: &&Route| matches_host(route, host) && is_below(path, &route.path);
    if let Some(route) = settings.routes.iter().find(fits) {
        return Some(Cow::Borrowed(&route.service));
    }
    match settings.service.as_str() {
        "" => None,
        BY_HOST => host::named_service(host).map(Cow::Owned),
        service => Some(Cow::Borrowed(service)),
    }
}

/// Returns true if a path equals the prefix or lies below it. For example, `/api` covers `/api/x`
/// but not `/apis`.
fn is_below(path: &str, prefix: &str) -> bool {
    let rest = path.strip_prefix(prefix.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_come_first_and_then_the_name_of_the_host() {
        let route = |host: &str, path: &str, service: &str| Route {
            host: host.into(),
            path: path.into(),
            service: service.into(),
        };
        let settings = LoadBalancer {
            service: BY_HOST.to_owned(),
            routes: vec![
                route("shop.example.org", "/api/", "shop-api"),
                route("shop.example.org", "", "shop"),
                route("", "/metrics", "metrics"),
                route("*.Example.net", "", "any"),
            ],
            ..LoadBalancer::default()
        };
        for (host, path, expected) in [
            ("shop.example.org", "/api/x", Some("shop-api")),
            ("Shop.Example.org:8080", "/api?x", Some("shop-api")),
            ("shop.example.org", "/apis", Some("shop")),
            ("web", "/metrics", Some("metrics")),
            ("Web:8080", "/", Some("web")),
            ("web.service.consul.", "/", Some("web")),
            ("web.example.org", "/", None),
            ("web.service.dc2.consul", "/", None),
            ("consul", "/", None),
            ("www.example.net", "/", Some("any")),
            ("example.net", "/", None),
            ("shop.example.org.", "/", Some("shop")),
            ("[::1]:8080", "/", None),
            ("", "/", None),
        ] {
            assert_eq!(
                service_of(&settings, host, path).as_deref(),
                expected,
                "{host}{path}"
            );
        }
        let settings = LoadBalancer {
            service: "web".to_owned(),
            ..LoadBalancer::default()
        };
        assert_eq!(service_of(&settings, "any", "/").as_deref(), Some("web"));
    }

    #[test]
    fn no_spelling_of_a_path_gets_past_a_route() {
        let routes = vec![Route {
            path: "/admin".into(),
            service: "closed".into(),
            ..Route::default()
        }];
        let settings = LoadBalancer {
            service: "site".into(),
            routes,
            ..LoadBalancer::default()
        };
        for (sent, expected) in [
            ("/a/../admin/", Ok(("closed", Some("/admin/")))),
            ("/%61dmin", Ok(("closed", Some("/admin")))),
            ("/admin/%2e%2e/a", Ok(("site", Some("/a")))),
            ("/%7ea//b%2fc;d", Ok(("site", None))),
            ("/admin//a", Ok(("closed", None))),
            ("//admin", Err(RouteError::Ambiguous)),
            ("/a/..%2Fadmin", Err(RouteError::Ambiguous)),
            ("/admin;a/b", Err(RouteError::Ambiguous)),
        ] {
            let expected = expected.map(|(service, path): (&str, Option<&str>)| Destination {
                service: service.into(),
                path: path.map(str::to_owned),
            });
            assert_eq!(destination(&settings, "web", sent), expected, "{sent}");
        }
        let settings = LoadBalancer {
            routes: Vec::new(),
            ..settings
        };
        assert_eq!(
            destination(&settings, "web", "//a/../b").unwrap().path,
            None
        );
    }
}
