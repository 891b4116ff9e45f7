//! The table of routes, and its copy in the documentation.

use std::collections::BTreeSet;

use tribune_http_api::route::Route;
use tribune_http_endpoints::ROUTES;

#[test]
fn patterns_are_unique() {
    let patterns: BTreeSet<_> = ROUTES.iter().map(|route| route.pattern).collect();
    assert_eq!(patterns.len(), ROUTES.len());
}

#[test]
fn the_compatibility_table_has_each_route_with_its_methods() {
    let rows = include_str!("../../../../../docs/compat.md")
        .split_once("\n## Endpoints")
        .unwrap()
        .1;
    let (rows, own) = rows
        .split_once("\n### Endpoints that Consul does not have")
        .unwrap();
    let rows = rows
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    let shared = rows.flat_map(|(patterns, rest)| {
        patterns
            .split("`, `")
            .map(move |pattern| (rest.split('|').next().unwrap(), pattern))
    });
    let own = own.split('`').filter_map(|span| span.rsplit_once(' '));
    let own = own.filter(|(_, pattern)| pattern.starts_with('/'));
    let methods = |list: &str| {
        list.split(',')
            .map(|name| name.trim().to_owned())
            .collect::<BTreeSet<_>>()
    };
    let listed = shared
        .chain(own)
        .map(|(list, pattern)| (pattern, methods(list)));
    let served = ROUTES.iter().map(|route| {
        (
            route.pattern,
            methods(route.allow().trim_start_matches("OPTIONS,")),
        )
    });
    let listed = BTreeSet::from_iter(listed);
    let served = BTreeSet::from_iter(served);
    assert_eq!(
        Vec::from_iter(listed.symmetric_difference(&served)),
        Vec::<&(_, _)>::new()
    );
}

#[test]
fn allowed_methods_have_the_order_of_consul() {
    for (pattern, expected) in [
        ("/v1/kv/", "OPTIONS,GET,PUT,DELETE"),
        ("/v1/txn", "OPTIONS,PUT"),
        ("/v1/discovery-chain/", "OPTIONS,GET,POST"),
        ("/v1/connect/intentions/exact", "OPTIONS,GET,PUT,DELETE"),
        ("/v1/snapshot", "OPTIONS,GET,PUT"),
    ] {
        let route = ROUTES.iter().find(|route| route.pattern == pattern);
        assert_eq!(
            route.map(Route::allow).as_deref(),
            Some(expected),
            "{pattern}"
        );
    }
}
