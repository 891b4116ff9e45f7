//! The work for a request or a change does not grow with the table.

use std::cell::Cell;

use serde_json::json;
use tribune_routes::model::Problem;
use tribune_routes::table::Table;

use super::{register, register_with_health, request, table};

/// Half of the routes differ by host, and half by path.
fn with_services(count: usize) -> Table {
    let mut table = table(json!({}));
    for number in 0..count {
        let tags = [
            format!("urlprefix-h{number}.org/"),
            format!("urlprefix-all.org/p{number}/"),
        ];
        register(&mut table, &format!("s{number}"), &[&[&tags[0], &tags[1]]]);
    }
    table
}

#[test]
fn a_request_tests_one_route_and_a_change_replaces_one() {
    let mut table = with_services(500);
    for (host, path) in [("h77.org", "/x"), ("all.org", "/p77/x")] {
        let tested = Cell::new(0);
        let found = table.http_index().find(host, path, |entry| {
            tested.set(tested.get() + 1);
            entry.route.matches(&request(host, path))
        });
        assert_eq!(
            (found.unwrap().route.origin.service(), tested.get()),
            (Some("s77"), 1)
        );
    }
    let changes = register(
        &mut table,
        "s7",
        &[&["urlprefix-h7.org/", "urlprefix-all.org/new/"]],
    );
    assert_eq!(
        (changes.routes_added.len(), changes.routes_removed.len()),
        (1, 1)
    );
}

#[test]
fn a_change_in_health_replaces_only_the_routes_that_it_decides() {
    let mut table = with_services(500);
    let tags: &[&str] = &["urlprefix-h7.org/", "urlprefix-all.org/p7/"];
    assert!(register_with_health(&mut table, "s7", &[(tags, true), (tags, false)]).is_empty());
    assert!(register_with_health(&mut table, "s7", &[(tags, false), (tags, true)]).is_empty());
    let changes = register_with_health(&mut table, "s7", &[(tags, false), (tags, false)]);
    assert_eq!(
        (changes.routes_added.len(), changes.routes_removed.len()),
        (2, 2)
    );
    assert!(changes.backends_removed.is_empty() && changes.tls_hosts_set.is_empty());
}

#[test]
fn the_table_is_walked_again_only_after_its_routes_change() {
    let mut table = with_services(3);
    let earlier = table.clone();
    let tags: &[&str] = &["urlprefix-h1.org/", "urlprefix-all.org/p1/"];
    register(&mut table, "s1", &[tags, tags]);
    assert!(std::ptr::eq(table.summary(), earlier.summary()));
    register(&mut table, "s1", &[&["urlprefix-h1.org/ auth=unknown"]]);
    let counts = |table: &Table| {
        (
            table.summary().closed_routes,
            table.summary().warnings.len(),
        )
    };
    assert_eq!([counts(&earlier), counts(&table)], [(0, 0), (1, 1)]);
}

#[test]
fn a_route_collects_a_limited_number_of_protections_from_its_instances() {
    let tags: Vec<String> = (0..200)
        .map(|number| format!("urlprefix-a/ deny=ip:192.0.2.{number}"))
        .collect();
    let instances: Vec<[&str; 1]> = tags.iter().map(|tag| [tag.as_str()]).collect();
    let instances: Vec<&[&str]> = instances.iter().map(|tags| &tags[..]).collect();
    let mut table = table(json!({}));
    register(&mut table, "web", &instances);
    let route = &table.lookup(&request("a", "/")).unwrap().entry.route;
    let is_reached = |tag: &&String| {
        let own = table.declared_backends("web", std::slice::from_ref(*tag));
        route.action.backends().any(|key| own.contains(key))
    };
    assert_eq!(
        (route.steps.len(), tags.iter().filter(is_reached).count()),
        (64, 64)
    );
    let mut problems = table.warnings().iter().map(|warning| &warning.problem);
    assert!(problems.any(|problem| *problem == Problem::IncompatibleProtections));
}
