//! Several services with several routers for one host: none of them opens another's login.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;
use tribune_routes::explain::{LeftOutInstances, Question, explain};
use tribune_routes::model::{Request, Route, Step, Transport};
use tribune_routes::table::Table;

use super::{destination, register_with_health, request, table};

const ROOT: &str = "root.rule=Host(`a`)";
const ADMIN: &str = "admin.rule=Host(`a`) && PathPrefix(`/admin`)";
const WIDER: &str = "plain.rule=Host(`a`) || Host(`www.a`)";

/// The options belong to routers. All services share one Traefik service, and the middlewares.
fn set(table: &mut Table, service: &str, is_healthy: bool, options: &[&str]) {
    let common = [
        "traefik.enable=true",
        "traefik.http.middlewares.login.basicauth.users=ann:{SHA}x",
        "traefik.http.middlewares.lan.ipallowlist.sourcerange=10.0.0.0/8",
        "traefik.http.middlewares.https.redirectscheme.scheme=https",
        "traefik.http.services.s.loadbalancer.server.port=80",
    ];
    let routers: Vec<_> = options
        .iter()
        .map(|tag| format!("traefik.http.routers.{tag}"))
        .collect();
    let tags: Vec<_> = routers.iter().map(String::as_str).chain(common).collect();
    register_with_health(table, service, &[(&tags, is_healthy)]);
}

fn https(path: &str) -> Request<'_> {
    Request {
        listener: "https",
        is_tls: true,
        ..request("a", path)
    }
}

fn has_login(route: &Route) -> bool {
    route
        .steps
        .iter()
        .any(|step| matches!(step, Step::BasicAuth(_)))
}

fn https_needs_login(table: &Table, path: &str) -> bool {
    has_login(&table.lookup(&https(path)).unwrap().entry.route)
}

/// The options of one service's routers. All of them match `a/admin`.
fn routers() -> impl Strategy<Value = Vec<String>> {
    let router = (
        select(&["rule=Host(`a`)", "rule=Host(`a`) && PathPrefix(`/admin`)"]),
        select(&["priority=1", "priority=2", "priority=3", "priority=4"]),
        select(&["", "", "tls=true", "tls=true", "entrypoints=websecure"]),
        select(&[
            "",
            "",
            "middlewares=login",
            "middlewares=lan",
            "middlewares=lan,login",
        ]),
    );
    (select(&["r", "s"]), vec(router, 1..4)).prop_map(|(name, routers)| {
        let options = routers
            .into_iter()
            .enumerate()
            .flat_map(|(number, options)| {
                let options = <[&str; 4]>::from(options)
                    .into_iter()
                    .filter(|text| !text.is_empty());
                options.map(move |option| format!("{name}{number}.{option}"))
            });
        options.collect()
    })
}

proptest! {
    /// Traefik gives HTTPS to the first router or to the first with `tls`, as its entry point says.
    #[test]
    fn https_has_a_login_that_traefik_would_always_ask_for(options in routers()) {
        let mut table = table(json!({}));
        set(&mut table, "blue", true, &Vec::from_iter(options.iter().map(String::as_str)));
        let first = table.entries().min_by_key(|entry| entry.rank());
        let with_tls = table.entries().filter(|entry| entry.route.transport == Transport::Https);
        let mut choices = first.into_iter().chain(with_tls.min_by_key(|entry| entry.rank()));
        let always_asks = choices.all(|entry| has_login(&entry.route));
        prop_assert!(!always_asks || https_needs_login(&table, "/admin"));
    }

    /// One that is down loses its routers to the healthy services that have the same.
    #[test]
    fn a_healthy_service_that_asks_for_a_login_alone_does_so_among_others(
        services in vec((routers(), any::<bool>()), 2..4),
    ) {
        let (mut together, mut apart) = (table(json!({})), Vec::new());
        for (name, (options, is_healthy)) in ["blue", "green", "site"].into_iter().zip(&services) {
            let options = Vec::from_iter(options.iter().map(String::as_str));
            let mut alone = table(json!({}));
            set(&mut alone, name, *is_healthy, &options);
            set(&mut together, name, *is_healthy, &options);
            apart.extend(is_healthy.then_some((name, alone)));
        }
        for request in [request("a", "/admin"), https("/admin")] {
            let Ok(found) = together.lookup(&request) else { continue };
            let route = &found.entry.route;
            for (name, alone) in &apart {
                let is_reached = route.action.backends().any(|key| key.service == *name);
                let asks = alone.lookup(&request).is_ok_and(|own| has_login(&own.entry.route));
                prop_assert!(!is_reached || !asks || has_login(route), "{name}: {}", route.origin);
            }
        }
    }
}

#[test]
fn a_router_that_two_colours_share_is_no_way_around_the_login_of_one() {
    let both = [ROOT, "root.tls=true", "root.middlewares=login", WIDER];
    let renamed = [
        "other.rule=Host(`a`)",
        "other.tls=true",
        "other.middlewares=login",
    ];
    for shared in [&both[..3], &renamed, &[WIDER]] {
        for [one, other] in [["blue", "green"], ["green", "blue"]] {
            let mut table = table(json!({}));
            set(&mut table, one, true, &both);
            set(&mut table, other, true, shared);
            let route = &table.lookup(&https("/")).unwrap().entry.route;
            let reaches_one = route.action.backends().any(|key| key.service == one);
            let is_open_at_other = shared == [WIDER];
            assert_eq!(
                has_login(route),
                !is_open_at_other,
                "{other} has {shared:?}"
            );
            assert!(has_login(route) || !reaches_one, "{other} has {shared:?}");
        }
    }
}

#[test]
fn the_way_to_a_tls_router_skips_no_login() {
    let secure = [ROOT, "root.tls=true"];
    let plain = [WIDER, "plain.priority=1000"];
    let admin = [ADMIN, "admin.middlewares=login"];
    let mut table = table(json!({}));
    set(&mut table, "blue", true, &[secure, plain, admin].concat());
    assert_eq!(
        ["/", "/admin"].map(|path| https_needs_login(&table, path)),
        [false, true]
    );
    set(
        &mut table,
        "blue",
        true,
        &[&secure[..], &admin, &["root.entrypoints=websecure"]].concat(),
    );
    set(&mut table, "green", false, &[secure, plain].concat());
    assert_eq!(
        ["/", "/admin"].map(|path| https_needs_login(&table, path)),
        [false, true]
    );
}

#[test]
fn a_router_without_tls_keeps_https_only_if_it_restricts_more_than_the_one_with_tls() {
    let secure = [
        ROOT,
        "root.tls=true",
        "root.middlewares=lan",
        WIDER,
        "plain.priority=1000",
    ];
    let mut table = table(json!({}));
    for (middlewares, expected) in [("login", false), ("lan,login", true)] {
        let admin = [ADMIN, &format!("admin.middlewares={middlewares}")];
        set(&mut table, "blue", true, &[&secure[..], &admin].concat());
        assert_eq!(
            ["/", "/admin"].map(|path| https_needs_login(&table, path)),
            [false, expected]
        );
    }
    let question = Question {
        url: "https://a/admin".into(),
        ..Question::default()
    };
    let found = explain(&table, &LeftOutInstances::default(), &question, &|_| false).unwrap();
    let mut other_routes = found.other_routes.iter();
    assert!(other_routes.any(|other| other.reason.contains("protected route")));
}

#[test]
fn an_open_tls_router_of_another_service_leads_only_to_that_service() {
    let secure = [
        ROOT,
        "root.tls=true",
        "root.middlewares=lan,login",
        WIDER,
        "plain.priority=999",
    ];
    for listed in [
        &["plain.middlewares=lan"][..],
        &[ADMIN, "admin.middlewares=lan"],
    ] {
        for (is_healthy, expected) in [(false, "blue"), (true, "green")] {
            let mut table = table(json!({}));
            set(&mut table, "blue", true, &[&secure, listed].concat());
            let open = [ROOT, "root.tls=true", "root.priority=20"];
            set(&mut table, "green", is_healthy, &open);
            let route = &table.lookup(&https("/admin")).unwrap().entry.route;
            let services: Vec<_> = route.action.backends().map(|key| &key.service).collect();
            assert_eq!(services, [expected], "{listed:?}");
            assert_eq!(has_login(route), expected == "blue", "{listed:?}");
        }
    }
}

#[test]
fn a_router_yields_to_its_own_tls_router_even_if_another_service_serves_that() {
    let own = [
        "own.rule=Host(`a`)",
        "own.tls=true",
        "own.middlewares=login",
    ];
    let mut table = table(json!({}));
    set(&mut table, "blue", true, &[ROOT, "root.tls=true"]);
    set(
        &mut table,
        "green",
        true,
        &[&own[..], &[WIDER, "plain.middlewares=lan"]].concat(),
    );
    assert_eq!(
        table
            .lookup(&https("/"))
            .unwrap()
            .entry
            .route
            .origin
            .service(),
        Some("blue")
    );
}

#[test]
fn a_shared_router_has_the_protections_of_each_of_its_services() {
    for [open, guarded] in [["blue", "green"], ["green", "blue"]] {
        let mut table = table(json!({}));
        set(&mut table, open, true, &[ROOT]);
        set(
            &mut table,
            guarded,
            true,
            &[ROOT, "v2.rule=Host(`a`)", "v2.middlewares=login"],
        );
        assert!(https_needs_login(&table, "/"), "{guarded}");
    }
}

#[test]
fn a_path_below_a_login_is_open_over_https_unless_its_router_only_redirects() {
    let site = [ROOT, "root.tls=true", ADMIN, "admin.middlewares=login"];
    let hook = "hook.rule=Host(`a`) && PathPrefix(`/admin/hook`)";
    for (option, needs_login) in [
        ("hook.tls=true", false),
        ("hook.entrypoints=websecure", false),
        ("hook.middlewares=https", true),
        ("hook.tls=false", false),
    ] {
        let mut table = table(json!({}));
        set(
            &mut table,
            "blue",
            true,
            &[&site[..], &[hook, option]].concat(),
        );
        assert_eq!(
            https_needs_login(&table, "/admin/hook"),
            needs_login,
            "{option}"
        );
    }
}

#[test]
fn a_router_with_a_login_or_for_a_whole_host_is_no_exception_to_a_login() {
    let root = [ROOT, "root.tls=true", "root.middlewares=lan"];
    let others = [ADMIN, "admin.middlewares=lan,login", "top.priority=999"];
    for top in [
        &[
            "top.rule=Host(`a`) && PathPrefix(`/admin/api`)",
            "top.middlewares=login",
        ][..],
        &["top.rule=Host(`a`) && !PathPrefix(`/metrics`)"],
        &["top.rule=Host(`a`) || (Host(`b`) && PathPrefix(`/app`))"],
    ] {
        let mut table = table(json!({}));
        set(&mut table, "blue", true, &[&root, &others, top].concat());
        assert!(https_needs_login(&table, "/admin/api"), "{top:?}");
    }
}

#[test]
fn a_route_between_two_routers_removes_no_protection_that_both_have() {
    for (outer, root, inner) in [
        ("login", "login", "lan"),
        ("lan", "lan", "login"),
        ("login", "unknown", "lan"),
    ] {
        let lists = [("plain", outer), ("root", root), ("admin", inner)]
            .map(|(router, list)| format!("{router}.middlewares={list}"));
        let mut options = vec![WIDER, "plain.priority=999", ROOT, "root.tls=true"];
        options.extend([ADMIN, "admin.entrypoints=websecure"]);
        options.extend(lists.iter().map(String::as_str));
        let mut table = table(json!({}));
        set(&mut table, "blue", true, &options);
        let origin = table
            .lookup(&https("/admin"))
            .unwrap()
            .entry
            .route
            .origin
            .to_string();
        assert!(origin.contains("root"), "{lists:?}: {origin}");
    }
}

#[test]
fn two_failing_colours_close_no_path_that_all_leave_open() {
    let mut table = table(json!({}));
    for (tens, service) in (1..).zip(["blue", "green", "next"]) {
        let root = format!("root.priority={tens}0");
        let admin = format!("admin.priority={tens}1");
        set(
            &mut table,
            service,
            tens == 1,
            &[ROOT, "root.middlewares=login", &root, ADMIN, &admin],
        );
    }
    assert_eq!(destination(&table, "a", "/admin"), "blue");
}

#[test]
fn a_second_failing_service_opens_no_path_of_the_first() {
    let mut table = table(json!({}));
    set(
        &mut table,
        "green",
        false,
        &[ADMIN, "admin.priority=110", "admin.middlewares=login"],
    );
    set(
        &mut table,
        "blue",
        true,
        &[ADMIN, "admin.priority=20", "admin.middlewares=login"],
    );
    set(&mut table, "site", true, &[ROOT, "root.priority=50"]);
    set(&mut table, "next", false, &[ROOT, "root.priority=200"]);
    assert_eq!(
        ["/", "/admin"].map(|path| destination(&table, "a", path)),
        ["site", "next"]
    );
}

#[test]
fn a_new_root_of_a_failing_colour_blocks_no_shared_route() {
    let mut table = table(json!({}));
    set(&mut table, "blue", true, &[ADMIN]);
    set(
        &mut table,
        "green",
        false,
        &[ADMIN, "admin.priority=120", ROOT, "root.priority=100"],
    );
    assert_eq!(
        ["/", "/admin"].map(|path| destination(&table, "a", path)),
        ["green", "blue"]
    );
}

#[test]
fn a_router_for_this_listener_opens_no_path_that_another_service_keeps_on_an_unknown_one() {
    let mut table = table(json!({}));
    set(
        &mut table,
        "shop",
        true,
        &[ROOT, ADMIN, "admin.entrypoints=internal"],
    );
    let other = [
        "all.rule=PathPrefix(`/`)",
        "all.priority=1",
        "all.entrypoints=web",
    ];
    for is_healthy in [true, false] {
        set(&mut table, "other", is_healthy, &other);
        assert_eq!(destination(&table, "a", "/admin"), "closed");
    }
}

#[test]
fn a_shared_router_does_not_lead_around_a_login_with_the_same_priority() {
    let root = [ROOT, "root.priority=5"];
    let admin = [ADMIN, "admin.priority=5", "admin.middlewares=login"];
    let mut table = table(json!({}));
    set(&mut table, "green", true, &[&root[..], &admin].concat());
    set(&mut table, "blue", true, &root);
    let route = &table.lookup(&https("/admin")).unwrap().entry.route;
    assert!(route.action.backends().all(|key| key.service == "blue"));

    // Colours with the same two routers share them, in the same order.
    set(&mut table, "blue", true, &[&root[..], &admin].concat());
    let route = &table.lookup(&https("/admin")).unwrap().entry.route;
    assert_eq!(route.action.backends().count(), 2);
    assert!(https_needs_login(&table, "/admin"));
}

#[test]
fn the_newest_version_gets_a_tied_router_that_the_versions_cannot_share() {
    let root = [
        "traefik.enable=true",
        "traefik.http.routers.root.rule=Host(`a`)",
        "traefik.http.routers.root.priority=5",
    ];
    let admin = [
        "traefik.http.middlewares.login.basicauth.users=ann:{SHA}x",
        "traefik.http.routers.admin.rule=Host(`a`) && PathPrefix(`/admin`)",
        "traefik.http.routers.admin.priority=5",
        "traefik.http.routers.admin.middlewares=login",
    ];
    let compression = [
        "traefik.http.middlewares.small.compress=true",
        "traefik.http.routers.root.middlewares=small",
    ];
    let both = [&root[..], &admin].concat();
    for (old, new) in [(&root[..], &both[..]), (&both, &root)] {
        let new = [new, &compression].concat();
        let mut table = table(json!({}));
        register_with_health(&mut table, "shop", &[(old, true), (&new, true)]);
        let route = &table.lookup(&request("a", "/")).unwrap().entry.route;
        assert_eq!(route.steps.len(), 1, "{new:?} should compress");
    }
}

#[test]
fn among_equal_priorities_the_name_of_the_service_decides_before_the_name_of_the_router() {
    let mut table = table(json!({}));
    set(&mut table, "blue", true, &[ROOT, "root.priority=5"]);
    set(&mut table, "green", true, &[ADMIN, "admin.priority=5"]);
    let route = &table.lookup(&https("/admin")).unwrap().entry.route;
    assert_eq!(route.origin.service(), Some("blue"));
}

#[test]
fn routers_with_the_same_priority_are_shared_if_their_paths_do_not_overlap() {
    let docs = "docs.rule=Host(`a`) && PathPrefix(`/guide`)";
    let mut table = table(json!({}));
    set(&mut table, "blue", true, &[docs]);
    set(
        &mut table,
        "green",
        true,
        &[docs, ADMIN, "admin.middlewares=login"],
    );
    let route = &table.lookup(&https("/guide")).unwrap().entry.route;
    assert_eq!(route.action.backends().count(), 2);
}

#[test]
fn an_open_router_of_another_service_takes_no_request_on_its_way_to_a_tls_router() {
    let shop = [ROOT, "root.tls=true", WIDER, "plain.middlewares=https"];
    let mut table = table(json!({}));
    set(&mut table, "shop", true, &shop);
    for is_healthy in [true, false] {
        set(
            &mut table,
            "other",
            is_healthy,
            &["all.rule=PathPrefix(`/`)"],
        );
        let route = &table.lookup(&https("/")).unwrap().entry.route;
        assert_eq!(route.origin.service(), Some("shop"));
    }
}

#[test]
fn colours_share_their_routers_although_one_has_another_host() {
    let both = [ROOT, "root.tls=true", WIDER, "api.rule=Host(`api`)"];
    let mut table = table(json!({}));
    set(&mut table, "blue", true, &both);
    set(
        &mut table,
        "green",
        true,
        &[&both[..], &["new.rule=Host(`new`)"]].concat(),
    );
    for host in ["a", "api"] {
        assert_eq!(destination(&table, host, "/"), "blue green");
    }
}
