//! Which service a request is for, by its host and its path.

use std::borrow::Cow;

use serde::Deserialize;

use crate::matcher::{host, path};
use crate::settings::LoadBalancer;

/// Requests with a host or a path, or both, that go to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Route {
    /// The whole name, without a port, or `*.` and the end of names. Empty for any.
    pub host: String,
    /// What the path begins with. Empty for any.
    pub path: String,
    pub service: String,
}

/// Instead of a service: the one that the host names.
pub const BY_HOST: &str = "*";

/// Where a request goes.
#[derive(Debug, PartialEq, Eq)]
pub struct Destination<'a> {
    pub service: Cow<'a, str>,
    /// What the instance gets instead of the request's path, if it could misread that.
    pub path: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteError {
    NoService,
    /// An instance might read the path as that of another route.
    Ambiguous,
}

/// The routes must have [canonical](path::canonical) paths.
///
/// # Errors
/// If no service, or more than one, is for the request.
pub fn destination<'a>(
    settings: &'a LoadBalancer,
    host: &str,
    sent: &str,
) -> Result<Destination<'a>, RouteError> {
    let service_of = |path: &str| service_of(settings, host, path);
    let tests_path = |route: &Route| !matches!(&*route.path, "" | "/") && is_for(route, host);
    let (service, path) = if settings.routes.iter().any(tests_path) {
        let normal = path::normalized(sent);
        let service = path::in_all_readings(&normal, service_of).ok_or(RouteError::Ambiguous)?;
        let may_stay = normal == sent || !path::has_dots(sent) && service_of(sent) == service;
        (service, (!may_stay).then(|| normal.into_owned()))
    } else {
        (service_of(sent), None)
    };
    Ok(Destination {
        service: service.ok_or(RouteError::NoService)?,
        path,
    })
}

fn is_for(route: &Route, host: &str) -> bool {
    route.host.is_empty() || host::matches(&route.host, host)
}

/// The name of the service for a request: the first route that fits, or else that of the balancer.
/// None if there is none.
fn service_of<'a>(settings: &'a LoadBalancer, host: &str, path: &str) -> Option<Cow<'a, str>> {
    let fits = |route: &&Route| is_for(route, host) && is_below(path, &route.path);
    if let Some(route) = settings.routes.iter().find(fits) {
        return Some(Cow::Borrowed(&route.service));
    }
    match settings.service.as_str() {
        "" => None,
        BY_HOST => host::named_service(host).map(Cow::Owned),
        service => Some(Cow::Borrowed(service)),
    }
}

/// True if a path is the prefix or below it: `/api` has `/api/x`, but not `/apis`.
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
