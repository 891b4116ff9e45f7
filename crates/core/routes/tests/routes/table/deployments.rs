//! Instances with different tags side by side, and the Traefik services that they lend.

use serde_json::json;
use tribune_routes::model::{BackendKey, Effect, Route, Step};
use tribune_routes::table::{Health, Registration, Table};

use super::{destination, register, request, strings, table};

const ENABLE: &str = "traefik.enable=true";
const RULE: &str = "traefik.http.routers.r.rule=Host(`a`)";
const USES_M: &str = "traefik.http.routers.r.middlewares=m";
const USES_S: &str = "traefik.http.routers.r.service=s";
const DEFINES_S: &str = "traefik.http.services.s.loadbalancer.server.port=80";
const ANN: &str = "traefik.http.middlewares.m.basicauth.users=ann:{SHA}x";
const BOB: &str = "traefik.http.middlewares.m.basicauth.users=bob:{SHA}x";
const PAGES: [&str; 5] = [
    ENABLE,
    RULE,
    USES_M,
    "traefik.http.middlewares.m.errors.status=500-599",
    "traefik.http.middlewares.m.errors.service=s",
];

fn route(table: &Table) -> &Route {
    &table.lookup(&request("a", "/")).unwrap().entry.route
}

fn reaches(table: &Table, service: &str, tags: &[&str]) -> bool {
    let own = table.declared_backends(service, &strings(tags));
    route(table).action.backends().any(|key| own.contains(key))
}

#[test]
fn instances_with_different_protections_form_one_backend() {
    let old = [ENABLE, RULE];
    let new = [ENABLE, RULE, USES_M, ANN];
    let mut table = table(json!({}));
    register(&mut table, "web", &[&old, &new]);
    let backends: Vec<&BackendKey> = route(&table).action.backends().collect();
    assert_eq!(backends.len(), 1);
    assert!(reaches(&table, "web", &old) && reaches(&table, "web", &new));
}

#[test]
fn a_failing_instance_takes_no_route_from_one_whose_agent_is_away() {
    let old = [ENABLE, RULE, USES_M, ANN];
    let tags = [strings(&old), strings(&[ENABLE, RULE, USES_M, BOB])];
    let instances =
        [(0, Health::Unchecked), (1, Health::Failing)].map(|(index, health)| Registration {
            tags: &tags[index],
            index: index as u64,
            health,
        });
    let mut table = table(json!({}));
    table.set_service("web", &instances);
    assert!(reaches(&table, "web", &old));
}

#[test]
fn a_changed_login_is_no_mistake() {
    let mut table = table(json!({}));
    register(
        &mut table,
        "web",
        &[&[ENABLE, RULE, USES_M, ANN], &[ENABLE, RULE, USES_M, BOB]],
    );
    let effects = table.warnings().iter().map(|warning| warning.effect);
    assert_eq!(Vec::from_iter(effects), [Effect::Served]);
}

#[test]
fn equal_routers_of_one_instance_ask_for_one_login() {
    let second = [
        "traefik.http.routers.z.rule=Host(`a`)",
        "traefik.http.routers.z.middlewares=n",
        "traefik.http.middlewares.n.basicauth.users=bob:{SHA}x",
    ];
    let mut table = table(json!({}));
    register(
        &mut table,
        "web",
        &[&[&[ENABLE, RULE, USES_M, ANN][..], &second].concat()],
    );
    assert_eq!(route(&table).steps.len(), 1);
}

#[test]
fn a_new_instance_that_lacks_its_traefik_service_leaves_the_route_to_the_old_one() {
    let old = [ENABLE, RULE, USES_M, USES_S, ANN, DEFINES_S];
    let mut table = table(json!({}));
    register(
        &mut table,
        "web",
        &[&old, &[ENABLE, RULE, USES_M, USES_S, BOB]],
    );
    assert!(reaches(&table, "web", &old));
}

#[test]
fn a_shared_traefik_service_has_the_instances_of_all_weights_but_zero() {
    let tags = [1, 3, 0]
        .map(|weight| format!("traefik.http.services.s.loadbalancer.server.weight={weight}"));
    let [light, heavy, idle] = tags.each_ref().map(|tag| [ENABLE, tag.as_str()]);
    let mut table = table(json!({"traefik_shared_from": ["web"]}));
    register(&mut table, "web", &[&light, &heavy, &idle]);
    register(&mut table, "front", &[&[ENABLE, RULE, USES_S]]);
    let reached = [light, heavy, idle].map(|tags| reaches(&table, "web", &tags));
    assert_eq!(reached, [true, true, false]);
}

#[test]
fn services_share_a_router_with_their_own_error_pages() {
    let mut table = table(json!({}));
    for service in ["blue", "green"] {
        register(&mut table, service, &[&[&PAGES[..], &[DEFINES_S]].concat()]);
    }
    assert_eq!(destination(&table, "a", "/"), "blue green");
}

#[test]
fn error_pages_come_only_from_a_service_that_may_claim_the_host() {
    for (hosts, has_pages) in [(json!(["a", "pages"]), true), (json!(["pages"]), false)] {
        let mut table = table(json!({
            "traefik_shared_from": ["pages"],
            "allowed_hosts": {"web": ["a"], "pages": hosts},
        }));
        register(&mut table, "pages", &[&[ENABLE, DEFINES_S]]);
        register(&mut table, "web", &[&PAGES]);
        let steps = &route(&table).steps;
        assert_eq!(matches!(steps[..], [Step::ErrorPages(_)]), has_pages);
        assert_eq!(table.warnings().is_empty(), has_pages);
    }
}
