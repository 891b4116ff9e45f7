//! The work for a request or a change does not grow with the table.

use std::cell::Cell;
use std::hint::black_box;

use serde_json::json;

use super::{register, request, table};
use crate::table::Table;

/// Half of the routes differ by host, and half by path.
fn with_services(count: usize) -> Table {
    let mut table = table(json!({}));
    for number in 0..count {
        let tags = [format!("urlprefix-h{number}.org/"), format!("urlprefix-all.org/p{number}/")];
        register(&mut table, &format!("s{number}"), &[&[&tags[0], &tags[1]]]);
    }
    table
}

#[test]
fn a_request_tests_one_route_and_a_change_replaces_one() {
    let mut table = with_services(500);
    for (host, path) in [("h77.org", "/x"), ("all.org", "/p77/x")] {
        let tested = Cell::new(0);
        let found = table.http.find(host, path, |entry| {
            tested.set(tested.get() + 1);
            entry.route.matches(&request(host, path))
        });
        assert_eq!((found.unwrap().route.origin.service(), tested.get()), (Some("s77"), 1));
    }
    let changes = register(&mut table, "s7", &[&["urlprefix-h7.org/", "urlprefix-all.org/new/"]]);
    assert_eq!((changes.routes_added.len(), changes.routes_removed.len()), (1, 1));
}

#[test]
#[ignore = "needs an idle machine: it is a benchmark"]
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a measurement"
)]
fn measure_lookups_and_changes() {
    use std::time::Instant;

    for count in [1, 5000] {
        let start = Instant::now();
        let mut table = with_services(count);
        println!("{} routes: built in {:?}", 2 * count, start.elapsed());
        for (host, path) in [("h0.org", "/index.html"), ("all.org", "/p0/index.html")] {
            let start = Instant::now();
            (0..10_000)
                .for_each(|_| assert!(black_box(table.lookup(&request(host, path))).is_ok()));
            println!("  lookup of {host}{path}: {:?}", start.elapsed() / 10_000);
        }
        let (_published, start) = (table.clone(), Instant::now());
        register(&mut table, "s0", &[&["urlprefix-new.org/"]]);
        println!("  change: {:?}", start.elapsed());
    }
}
