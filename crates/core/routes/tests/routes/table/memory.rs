//! No tags take more memory than their service may have, and no service takes another's routes.

use serde_json::json;
use tribune_routes::explain::{LeftOutInstances, listing};
use tribune_routes::model::Problem;
use tribune_routes::table::Table;

use super::{destination, register, request, strings, table};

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
    let borrowed: Vec<Vec<&str>> = instances
        .iter()
        .map(|tags| tags.iter().map(String::as_str).collect())
        .collect();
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
    assert!(
        left_out
            .values()
            .all(|warnings| warnings[0].problem == Problem::OverBudget)
    );
    assert!(is_over_budget(&table, "web"));
}

#[test]
fn expensive_services_lose_their_routes_before_small_ones_in_any_order() {
    let mut services: Vec<(String, Vec<String>)> = (0..6)
        .map(|number| {
            (
                format!("greedy{number}"),
                expensive(&format!("h{number}"), 0),
            )
        })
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
    let left_out = LeftOutInstances::default();
    assert_eq!(listing(&forward, &left_out), listing(&backward, &left_out));
    assert_eq!(forward.entries().count(), 1);
    assert_eq!(destination(&forward, "shop", "/"), "shop");

    for name in ["greedy0", "greedy1", "greedy2", "greedy3"] {
        set(&mut forward, name, &[]);
    }
    assert_eq!(destination(&forward, "h5", "/0/a"), "greedy5");
    assert!(forward.warnings().is_empty());
}

/// Defines `m`, a middleware of about 400 KB.
fn large_middleware() -> Vec<String> {
    let value = "x".repeat(8000);
    let header = |number| {
        format!("traefik.http.middlewares.m.headers.customrequestheaders.x{number}={value}")
    };
    (0..50).map(header).collect()
}

/// Routers that each use the middleware `m` 32 times.
fn routers_that_repeat_the_middleware(hosts: [&str; 3]) -> Vec<String> {
    let mut tags = strings(&["traefik.enable=true"]);
    for host in hosts {
        tags.push(format!("traefik.http.routers.{host}.rule=Host(`{host}`)"));
        tags.push(format!(
            "traefik.http.routers.{host}.middlewares={}",
            "m,".repeat(32)
        ));
    }
    tags
}

#[test]
fn an_instance_whose_routes_copy_too_much_of_a_middleware_is_left_out_as_a_whole() {
    let tags = [
        large_middleware(),
        routers_that_repeat_the_middleware(["a", "b", "c"]),
    ]
    .concat();
    let mut table = table(json!({}));
    set(&mut table, "web", &[tags, strings(&["urlprefix-d/"])]);
    assert_eq!(
        ["a", "d"].map(|host| destination(&table, host, "/")),
        ["NoRoute", "web"]
    );
    assert!(is_over_budget(&table, "web"));
}

#[test]
fn a_middleware_on_which_all_instances_agree_still_protects_when_their_routes_do_not_fit() {
    let office_only = "traefik.http.middlewares.office.ipallowlist.sourcerange=192.0.2.0/24";
    let everybody = "traefik.http.middlewares.office.ipallowlist.sourcerange=0.0.0.0/0";
    let mut gate = [
        large_middleware(),
        routers_that_repeat_the_middleware(["a", "b", "c"]),
    ]
    .concat();
    gate.push(office_only.to_owned());
    let shop: &[&str] = &[
        "traefik.enable=true",
        "traefik.http.routers.shop.rule=Host(`shop`)",
        "traefik.http.routers.shop.middlewares=office",
    ];
    let mut table = table(json!({}));
    register(&mut table, "shop", &[shop]);
    set(&mut table, "gate", &[gate]);
    assert!(is_over_budget(&table, "gate"));
    assert_eq!(
        ["a", "shop"].map(|host| destination(&table, host, "/")),
        ["NoRoute", "shop"]
    );
    let outsider = request("shop", "/");
    let route = &table.lookup(&outsider).unwrap().entry.route;
    assert!(
        route
            .steps
            .iter()
            .any(|step| step.refuses_client(outsider.client))
    );

    // A weaker definition conflicts with it, and does not replace it.
    register(&mut table, "other", &[&["traefik.enable=true", everybody]]);
    assert_eq!(destination(&table, "shop", "/"), "closed");
}

#[test]
fn a_service_pays_for_its_copies_of_a_middleware_from_an_instance_that_does_not_fit() {
    let gate = [
        large_middleware(),
        routers_that_repeat_the_middleware(["a", "b", "c"]),
    ]
    .concat();
    let mut table = table(json!({}));
    set(&mut table, "gate", &[gate]);
    set(
        &mut table,
        "shop",
        &[routers_that_repeat_the_middleware(["d", "e", "f"])],
    );
    assert!(is_over_budget(&table, "gate") && is_over_budget(&table, "shop"));
    assert_eq!(table.entries().count(), 0);
}
