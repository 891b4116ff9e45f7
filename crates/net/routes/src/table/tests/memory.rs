//! No tags take more memory than their service may have, and no service takes another's routes.

use serde_json::json;

use super::{destination, register, strings, table};
use crate::explain::listing;
use crate::model::Problem;
use crate::table::Table;

/// A router whose expression needs about 30 MiB for a search, because it has so many groups.
fn expensive(host: &str, number: usize) -> Vec<String> {
    let regex = format!("^/{number}/{}[a-z]{{1,999}}", "(x?)".repeat(120));
    let rule = format!("Host(`{host}`) && PathRegexp(`{regex}`)");
    vec![
        "traefik.enable=true".to_owned(),
        format!("traefik.http.routers.{host}{number}.rule={rule}"),
    ]
}

fn set(table: &mut Table, service: &str, instances: &[Vec<String>]) {
    let borrowed: Vec<Vec<&str>> =
        instances.iter().map(|tags| tags.iter().map(String::as_str).collect()).collect();
    let instances: Vec<&[&str]> = borrowed.iter().map(Vec::as_slice).collect();
    register(table, service, &instances);
}

fn is_over_budget(table: &Table, service: &str) -> bool {
    let mut warnings = table.warnings().iter();
    warnings.any(|warning| warning.service == service && warning.problem == Problem::OverBudget)
}

#[test]
fn instances_with_equal_rules_share_their_memory() {
    let with_port = |port: u16| {
        let port = format!("traefik.http.services.s.loadbalancer.server.port={port}");
        [expensive("a", 0), vec![port]].concat()
    };
    let instances: Vec<_> = (1..=50).map(with_port).collect();
    let mut table = table(json!({}));
    set(&mut table, "web", &instances);
    assert_eq!(table.backends().count(), 50);
    assert!(!is_over_budget(&table, "web"));
}

#[test]
fn the_newest_instances_that_do_not_fit_are_left_out_and_a_small_one_still_serves() {
    let mut instances: Vec<_> = (0..5).map(|number| expensive("a", number)).collect();
    instances.push(strings(&["urlprefix-b/"]));
    let mut table = table(json!({}));
    set(&mut table, "web", &instances);
    let serves = |tags: &Vec<String>| !table.declared_backends("web", tags).is_empty();
    let serving: Vec<bool> = instances.iter().map(serves).collect();
    assert_eq!(serving, [true, true, false, false, false, true]);
    let left_out = table.left_out_tags("web");
    assert_eq!(left_out.len(), 3);
    assert!(left_out.values().all(|warnings| warnings[0].problem == Problem::OverBudget));
    assert!(is_over_budget(&table, "web"));
}

#[test]
fn expensive_services_lose_their_routes_before_small_ones_in_any_order() {
    let mut services: Vec<(String, Vec<String>)> = (0..6)
        .map(|number| (format!("greedy{number}"), expensive(&format!("h{number}"), 0)))
        .collect();
    services.push(("shop".to_owned(), strings(&["urlprefix-shop/"])));
    let mut forward = table(json!({}));
    for (name, tags) in &services {
        set(&mut forward, name, std::slice::from_ref(tags));
    }
    let mut backward = table(json!({}));
    for (name, tags) in services.iter().rev() {
        set(&mut backward, name, std::slice::from_ref(tags));
    }
    assert_eq!(listing(&forward), listing(&backward));
    assert_eq!(forward.entries().count(), 1);
    assert_eq!(destination(&forward, "shop", "/"), "shop");

    for name in ["greedy0", "greedy1", "greedy2", "greedy3"] {
        set(&mut forward, name, &[]);
    }
    assert_eq!(destination(&forward, "h5", "/0/a"), "greedy5");
    assert!(forward.warnings().is_empty());
}

#[test]
fn an_instance_whose_routes_copy_too_much_of_a_middleware_is_left_out_as_a_whole() {
    let value = "x".repeat(8000);
    let header = |number| {
        format!("traefik.http.middlewares.m.headers.customrequestheaders.x{number}={value}")
    };
    let mut tags: Vec<String> = (0..50).map(header).collect();
    tags.push("traefik.enable=true".to_owned());
    for host in ["a", "b", "c"] {
        tags.push(format!("traefik.http.routers.{host}.rule=Host(`{host}`)"));
        tags.push(format!("traefik.http.routers.{host}.middlewares={}", "m,".repeat(32)));
    }
    let mut table = table(json!({}));
    set(&mut table, "web", &[tags, strings(&["urlprefix-d/"])]);
    assert_eq!(["a", "d"].map(|host| destination(&table, host, "/")), ["NoRoute", "web"]);
    assert!(is_over_budget(&table, "web"));
}
