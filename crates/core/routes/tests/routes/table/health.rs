//! Rolling deployments and blue/green: whose tags count while some instances are not healthy.

use serde_json::json;
use tribune_routes::explain::{LeftOutInstances, Question, explain};
use tribune_routes::model::{Connection, Effect, Step};
use tribune_routes::table::Table;

use super::{destination, register, register_with_health, request, table};

const ENABLE: &str = "traefik.enable=true";
const RULE: &str = "traefik.http.routers.r.rule=Host(`a`)";
const USES_M: &str = "traefik.http.routers.r.middlewares=m";
const LOGIN: &str = "traefik.http.middlewares.m.basicauth.users=ann:{SHA}x";
const OTHER_LOGIN: &str = "traefik.http.middlewares.m.basicauth.users=bob:{SHA}x";
const TYPO: &str = "traefik.http.middlewares.m.stripprefix.prefixs=/x";

/// The destination, and whether the route needs a login or is down.
fn outcome(table: &Table, host: &str, path: &str) -> String {
    let mut text = destination(table, host, path);
    if let Ok(found) = table.lookup(&request(host, path)) {
        let has_login = found.entry.route.steps.iter().any(Step::protects);
        text.extend(has_login.then_some(", guarded"));
        text.extend(found.entry.is_down().then_some(", down"));
    }
    text
}

/// A router with the name of its service.
fn set_router(table: &mut Table, service: &str, is_healthy: bool, options: &[&str]) {
    let own = format!("routers.{service}.");
    let tags: Vec<_> = options
        .iter()
        .map(|tag| tag.replace("routers.r.", &own))
        .collect();
    let tags: Vec<_> = tags.iter().map(String::as_str).chain([ENABLE]).collect();
    register_with_health(table, service, &[(&tags, is_healthy)]);
}

#[test]
fn a_new_instance_changes_no_route_until_it_is_healthy() {
    let old: &[&str] = &[ENABLE, RULE, USES_M, LOGIN];
    let moved = "traefik.http.routers.r.rule=Host(`b`)";
    let wider = "traefik.http.routers.r.rule=Host(`a`) || Host(`b`)";
    for (new, once_healthy) in [
        (&[ENABLE, moved][..], "web, guarded"),
        (&[ENABLE, RULE, USES_M, TYPO], "web, guarded"),
        (&[ENABLE, wider, USES_M, TYPO], "web, guarded"),
        (&[ENABLE, RULE], "web, guarded"),
        // This route leads only to the new instance, which asks for no login.
        (&[ENABLE, RULE, "traefik.http.routers.r.priority=99"], "web"),
        (
            &[ENABLE, "traefik.http.routers.renamed.rule=Host(`a`)"],
            "web, guarded",
        ),
    ] {
        let mut table = table(json!({}));
        register_with_health(&mut table, "web", &[(old, true), (new, false)]);
        assert_eq!(outcome(&table, "a", "/"), "web, guarded", "{new:?}");
        register(&mut table, "web", &[old, new]);
        assert_eq!(outcome(&table, "a", "/"), once_healthy, "{new:?}");
    }
}

#[test]
fn each_healthy_version_keeps_its_rule_and_its_protections() {
    let moved = "traefik.http.routers.r.rule=Host(`b`)";
    let renamed = "traefik.http.routers.renamed.rule=Host(`a`)";
    let open: &[&str] = &[ENABLE, RULE];
    let guarded: &[&str] = &[ENABLE, RULE, USES_M, LOGIN];
    for (old, new, expected) in [
        (open, &[ENABLE, moved][..], ["web", "web"]),
        (open, guarded, ["web, guarded", "NoRoute"]),
        (guarded, &[ENABLE, moved], ["web, guarded", "web"]),
        (&[ENABLE, RULE, USES_M, TYPO], open, ["web", "NoRoute"]),
        (
            &[ENABLE, RULE, USES_M, TYPO],
            &[ENABLE, renamed],
            ["web", "NoRoute"],
        ),
        (
            guarded,
            &[ENABLE, moved, USES_M, LOGIN],
            ["web, guarded", "web, guarded"],
        ),
    ] {
        let mut table = table(json!({}));
        register(&mut table, "web", &[old, new]);
        assert_eq!(
            ["a", "b"].map(|host| outcome(&table, host, "/")),
            expected,
            "{new:?}"
        );
    }
}

#[test]
fn a_list_of_addresses_does_not_displace_a_login() {
    let list = "traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8";
    for [old, new] in [[LOGIN, list], [list, LOGIN]] {
        let mut table = table(json!({}));
        register(
            &mut table,
            "web",
            &[&[ENABLE, RULE, USES_M, old], &[ENABLE, RULE, USES_M, new]],
        );
        let steps = &table.lookup(&request("a", "/")).unwrap().entry.route.steps;
        assert!(
            steps.iter().any(|step| matches!(step, Step::BasicAuth(_))),
            "{new}"
        );
        assert!(
            steps.iter().any(|step| matches!(step, Step::Allow(..))),
            "{new}"
        );
    }
}

#[test]
fn a_new_version_keeps_both_lists_of_addresses() {
    let lists = json!({ "lan": { "allow": ["10.0.0.0/8"] }, "guest": { "deny": ["10.0.0.9/32"] } });
    let old: &[&str] = &[
        ENABLE,
        RULE,
        "traefik.http.routers.r.middlewares=lan@file,guest@file",
    ];
    let only_lan = "traefik.http.routers.r.middlewares=lan@file";
    for new in [&[ENABLE, RULE][..], &[ENABLE, RULE, only_lan]] {
        let mut table = table(json!({ "middlewares": lists }));
        register(&mut table, "web", &[old, new]);
        let steps = &table.lookup(&request("a", "/")).unwrap().entry.route.steps;
        let refuses = |client: [u8; 4]| steps.iter().any(|step| step.refuses_client(client.into()));
        let clients = [[10, 0, 0, 1], [10, 0, 0, 9], [11, 0, 0, 1]];
        assert_eq!(clients.map(refuses), [false, true, true], "{new:?}");
    }
}

#[test]
fn a_failing_version_takes_no_path_from_another_service() {
    let mut table = table(json!({}));
    register(&mut table, "web", &[&["urlprefix-a/"]]);
    let instances = [
        (&["urlprefix-a/v1"][..], true),
        (&["urlprefix-a/api"], false),
    ];
    register_with_health(&mut table, "api", &instances);
    assert_eq!(outcome(&table, "a", "/api"), "web");
}

#[test]
fn a_failing_colour_is_left_out_of_a_shared_traefik_service() {
    let tags: &[&str] = &[
        ENABLE,
        RULE,
        "traefik.http.services.s.loadbalancer.server.port=80",
    ];
    let mut table = table(json!({}));
    register(&mut table, "blue", &[tags]);
    register_with_health(&mut table, "green", &[(tags, false)]);
    assert_eq!(outcome(&table, "a", "/"), "blue");
}

#[test]
fn a_router_of_a_failing_version_neither_opens_nor_breaks_the_healthy_one() {
    let api = "traefik.http.routers.api.rule=Host(`a`) && PathPrefix(`/api`)";
    let api_uses = |name| format!("traefik.http.routers.api.middlewares={name}");
    let guarded = api_uses("m");
    let unknown = api_uses("unknown");
    let lan = "traefik.http.routers.lan.rule=Host(`b`)";
    for (healthy, failing, expected) in [
        (
            &[ENABLE, RULE, USES_M, LOGIN][..],
            &[ENABLE, lan, api][..],
            "web, guarded",
        ),
        (
            &[ENABLE, RULE],
            &[ENABLE, RULE, api, &guarded, LOGIN],
            "web",
        ),
        (&[ENABLE, RULE], &[ENABLE, RULE, api, &unknown], "web"),
        (
            &["urlprefix-a/"],
            &["urlprefix-a/", "urlprefix-a/api allow=ip:10.0.0.0/8"],
            "web",
        ),
        (
            &["urlprefix-a/"],
            &["urlprefix-a/", "urlprefix-a/api auth=unknown"],
            "web",
        ),
    ] {
        let mut table = table(json!({}));
        register_with_health(&mut table, "web", &[(healthy, true), (failing, false)]);
        let outcomes = ["a", "b"].map(|host| outcome(&table, host, "/api"));
        assert_eq!(outcomes, [expected, "NoRoute"], "{failing:?}");
    }
}

#[test]
fn the_fabio_tags_of_an_unhealthy_instance_take_nothing_from_a_healthy_one() {
    let mut table = table(json!({}));
    let new: &[&str] = &["urlprefix-a/ auth=unknown", "urlprefix-a/api"];
    register_with_health(
        &mut table,
        "web",
        &[(&["urlprefix-a/"], true), (new, false)],
    );
    assert_eq!(
        ["/", "/api/x"].map(|path| outcome(&table, "a", path)),
        ["web", "web"]
    );
    let effects: Vec<_> = table
        .warnings()
        .iter()
        .map(|warning| warning.effect)
        .collect();
    assert_eq!(effects, [Effect::Dropped]);
    register_with_health(
        &mut table,
        "next",
        &[(&["urlprefix-a/ auth=unknown"], false)],
    );
    assert_eq!(outcome(&table, "a", "/"), "web");
    register_with_health(
        &mut table,
        "next",
        &[(&["urlprefix-a/ allow=ip:10.0.0.0/8"], false)],
    );
    assert_eq!(outcome(&table, "a", "/"), "web");
}

#[test]
fn a_route_without_a_healthy_instance_stays() {
    let mut table = table(json!({"service": "last"}));
    register(
        &mut table,
        "other",
        &[&["urlprefix-/", "urlprefix-*.org/", "urlprefix-c/"]],
    );
    let guarded = [
        "urlprefix-a/admin allow=ip:10.0.0.0/8",
        "urlprefix-a/root auth=unknown",
    ];
    let down = [&guarded[..], &["urlprefix-b.org/", "urlprefix-c/api"]].concat();
    register_with_health(&mut table, "web", &[(&["no route"], true), (&down, false)]);
    for (host, path, expected) in [
        ("a", "/admin", "web, guarded, down"),
        ("a", "/root", "closed, down"),
        ("b.org", "/", "web, down"),
        ("c", "/api", "web, down"),
    ] {
        assert_eq!(outcome(&table, host, path), expected, "{host}{path}");
    }
}

/// Instances get requests while their agent restarts, or if most of them fail their checks.
#[test]
fn without_any_healthy_instance_the_newest_tags_remove_no_host_and_no_login() {
    let old: &[&str] = &[ENABLE, RULE, USES_M, LOGIN];
    let limit = "traefik.http.routers.r.middlewares=m,limit";
    for (new, expected) in [
        (
            &[ENABLE, "traefik.http.routers.r.rule=Host(`b`)"][..],
            "web, guarded, down",
        ),
        (&[ENABLE, RULE], "web, guarded, down"),
        (
            &[ENABLE, "traefik.http.routers.renamed.rule=Host(`a`)"],
            "web, guarded, down",
        ),
        (
            &[
                ENABLE,
                RULE,
                limit,
                LOGIN,
                "traefik.http.middlewares.limit.inflightreq.amount=1",
            ],
            "web, guarded, down",
        ),
    ] {
        let mut table = table(json!({}));
        register_with_health(&mut table, "web", &[(old, false), (new, false)]);
        assert_eq!(outcome(&table, "a", "/"), expected, "{new:?}");
    }
}

#[test]
fn an_unhealthy_instance_redefines_no_borrowed_middleware() {
    let mut table = table(json!({}));
    register(&mut table, "sso", &[&[ENABLE, LOGIN]]);
    let old: &[&str] = &[ENABLE, RULE, USES_M];
    let new: &[&str] = &[
        ENABLE,
        RULE,
        USES_M,
        "traefik.http.middlewares.m.addprefix.prefix=/1",
    ];
    register_with_health(&mut table, "web", &[(old, true), (new, false)]);
    assert_eq!(outcome(&table, "a", "/"), "web, guarded");
}

#[test]
fn of_two_services_with_the_same_route_the_healthy_one_serves() {
    let preferred = "traefik.http.routers.r.priority=99";
    let wider = "traefik.http.routers.r.rule=Host(`a`) || Host(`blue`)";
    let narrower = "traefik.http.routers.r.rule=Host(`a`) && PathPrefix(`/x`)";
    for (blue, green, expected) in [
        (&[RULE][..], &[RULE][..], "green"),
        (&[RULE, preferred], &[RULE], "green"),
        (&[wider], &[RULE], "green"),
        (
            &[RULE, USES_M, LOGIN],
            &[RULE, USES_M, OTHER_LOGIN],
            "green, guarded",
        ),
        (&[RULE, USES_M, TYPO], &[RULE], "green"),
        (&[RULE, USES_M, LOGIN], &[RULE], "green"),
        (&[RULE, USES_M, LOGIN, preferred], &[RULE], "green"),
        (&[narrower], &[RULE], "blue, down"),
    ] {
        let mut table = table(json!({}));
        set_router(&mut table, "green", true, green);
        set_router(&mut table, "blue", false, blue);
        assert_eq!(outcome(&table, "a", "/x"), expected, "{blue:?}");
        set_router(&mut table, "blue", true, blue);
        let healthy = if blue.contains(&TYPO) {
            "green"
        } else {
            "blue"
        };
        assert_eq!(destination(&table, "a", "/x"), healthy, "{blue:?}");
    }
}

#[test]
fn a_failing_colour_with_a_higher_priority_hides_no_healthy_path() {
    let api = "traefik.http.routers.api.rule=Host(`a`) && PathPrefix(`/api`)";
    let preferred = "traefik.http.routers.r.priority=99";
    let wider = "traefik.http.routers.r.rule=Host(`a`) || Host(`a-long-name-for-a-preview`)";
    let api_preferred = "traefik.http.routers.api.priority=120";
    for green in [
        &[RULE, preferred, api, api_preferred][..],
        &[RULE, preferred],
        &[wider],
    ] {
        let mut table = table(json!({}));
        set_router(&mut table, "blue", true, &[RULE]);
        set_router(&mut table, "third", true, &[api]);
        set_router(&mut table, "green", false, green);
        assert_eq!(
            ["/", "/api"].map(|path| outcome(&table, "a", path)),
            ["blue", "third"]
        );
    }
}

#[test]
fn the_same_rule_with_a_low_priority_opens_no_path_at_a_third_service() {
    let admin = "traefik.http.routers.r.rule=Host(`a`) && PathPrefix(`/admin`)";
    let priority = |value: u8| format!("traefik.http.routers.r.priority={value}");
    let mut table = table(json!({}));
    set_router(
        &mut table,
        "green",
        false,
        &[admin, &priority(110), USES_M, LOGIN],
    );
    set_router(&mut table, "site", true, &[RULE, &priority(50)]);
    set_router(
        &mut table,
        "blue",
        true,
        &[admin, &priority(20), USES_M, LOGIN],
    );
    assert_eq!(outcome(&table, "a", "/admin"), "green, guarded, down");
}

#[test]
fn an_explanation_says_that_a_route_is_down() {
    let mut table = table(json!({}));
    set_router(
        &mut table,
        "blue",
        false,
        &[RULE, "traefik.http.routers.r.priority=99"],
    );
    set_router(&mut table, "green", true, &[RULE]);
    let found = explain(
        &table,
        &LeftOutInstances::default(),
        &Question {
            url: "http://a/".into(),
            ..Question::default()
        },
        &|_| false,
    );
    assert_eq!(
        found.unwrap().other_routes[0].reason,
        "it has no healthy instance"
    );
}

#[test]
fn a_router_of_an_unhealthy_service_does_not_close_its_namesake() {
    for (down, healthy) in [("blue", "green"), ("green", "blue")] {
        let mut table = table(json!({}));
        register(&mut table, healthy, &[&[ENABLE, RULE]]);
        register_with_health(&mut table, down, &[(&[ENABLE, RULE], false)]);
        assert_eq!(
            (outcome(&table, "a", "/").as_str(), table.warnings()),
            (healthy, &[][..])
        );
    }
}

#[test]
fn a_service_takes_over_only_a_host_that_it_may_claim() {
    for (hosts, expected) in [
        (json!({"*": ["*.org"], "blue": ["a.org"]}), "blue, down"),
        (json!({"blue": ["a.org"], "green": ["a.org"]}), "green"),
    ] {
        let mut table = table(json!({"allowed_hosts": hosts}));
        let rule = ["traefik.http.routers.r.rule=Host(`a.org`)"];
        set_router(&mut table, "blue", false, &rule);
        set_router(&mut table, "green", true, &rule);
        assert_eq!(outcome(&table, "a.org", "/"), expected);
    }
}

#[test]
fn a_takeover_does_not_skip_a_guarded_path() {
    let mut table = table(json!({}));
    let admin = [
        "traefik.http.routers.admin.rule=Host(`a`) && PathPrefix(`/admin`)",
        "traefik.http.routers.admin.middlewares=m",
    ];
    set_router(
        &mut table,
        "blue",
        false,
        &[RULE, admin[0], admin[1], LOGIN],
    );
    set_router(&mut table, "green", true, &[RULE]);
    let outcomes = ["/", "/admin"].map(|path| outcome(&table, "a", path));
    assert_eq!(outcomes, ["green", "blue, guarded, down"]);
    set_router(&mut table, "green", true, &[RULE, USES_M, OTHER_LOGIN]);
    assert_eq!(outcome(&table, "a", "/admin"), "green, guarded");
}

#[test]
fn a_new_path_of_a_failing_colour_stays_with_the_healthy_one() {
    let api = "traefik.http.routers.api.rule=Host(`a`) && PathPrefix(`/api`)";
    let mut table = table(json!({}));
    set_router(&mut table, "blue", true, &[RULE]);
    set_router(&mut table, "green", false, &[RULE, api]);
    assert_eq!(outcome(&table, "a", "/api"), "blue");
    register(&mut table, "blue", &[&["urlprefix-a/"]]);
    register_with_health(
        &mut table,
        "green",
        &[(&["urlprefix-a/", "urlprefix-a/api"], false)],
    );
    assert_eq!(outcome(&table, "a", "/api"), "blue");
}

#[test]
fn tcp_routes_follow_health_too() {
    let mut table = table(json!({}));
    let taker = |table: &Table| {
        let listener = "https";
        let server_name = Some("a");
        let client = [1; 4].into();
        let found = table.lookup_tcp(Connection {
            listener,
            server_name,
            client,
        });
        found.map(|entry| entry.route.origin.service().unwrap().to_owned())
    };
    let tcp = [
        "traefik.tcp.routers.r.rule=HostSNI(`a`)",
        "traefik.tcp.routers.r.tls.passthrough=true",
    ];
    let new: &[&str] = &[ENABLE, tcp[0], tcp[1]];
    register_with_health(&mut table, "web", &[(&[ENABLE, RULE], true), (new, false)]);
    assert_eq!(taker(&table), None);
    register(&mut table, "web", &[]);
    set_router(
        &mut table,
        "blue",
        false,
        &[tcp[0], tcp[1], "traefik.tcp.routers.r.priority=99"],
    );
    assert_eq!(taker(&table).unwrap(), "blue");
    set_router(&mut table, "green", true, &[RULE]);
    assert_eq!(taker(&table), None);
    set_router(&mut table, "green", true, &tcp);
    assert_eq!(taker(&table).unwrap(), "green");
}

#[test]
fn a_failing_version_of_a_router_is_no_way_around_the_healthy_one() {
    let healthy: &[&str] = &[ENABLE, RULE, USES_M, LOGIN];
    let narrower = "traefik.http.routers.r.rule=Host(`a`) && PathPrefix(`/x`)";
    for failing in [
        &[ENABLE, "traefik.http.routers.r.rule=Host(`b`)"][..],
        &[ENABLE, narrower, USES_M, TYPO],
    ] {
        let mut table = table(json!({}));
        register_with_health(&mut table, "web", &[(failing, false), (healthy, true)]);
        let outcomes = ["a", "b"].map(|host| outcome(&table, host, "/x"));
        assert_eq!(outcomes, ["web, guarded", "NoRoute"], "{failing:?}");
    }
}

#[test]
fn a_pool_that_is_down_does_not_lead_around_a_closed_route() {
    let mut table = table(json!({}));
    register(
        &mut table,
        "web",
        &[&["urlprefix-a/", "urlprefix-a/admin auth=unknown"]],
    );
    register_with_health(
        &mut table,
        "other",
        &[(&["urlprefix-a/", "urlprefix-a/admin"], false)],
    );
    assert_eq!(
        ["/", "/admin"].map(|path| destination(&table, "a", path)),
        ["web", "other"]
    );
}

#[test]
fn a_service_with_deny_does_not_replace_one_with_allow() {
    for (down, healthy, expected) in [
        ("allow", "deny", "blue, guarded, down"),
        ("allow", "allow", "green, guarded"),
        ("deny", "allow", "green, guarded"),
    ] {
        let networks = ["192.0.2.0/24"];
        let lists = json!({ "allow": { "allow": networks }, "deny": { "deny": networks } });
        let mut table = table(json!({ "middlewares": lists }));
        let uses = |router, list| format!("traefik.http.routers.{router}.middlewares={list}@file");
        let admin = "traefik.http.routers.admin.rule=Host(`a`) && PathPrefix(`/admin`)";
        set_router(
            &mut table,
            "blue",
            false,
            &[RULE, admin, &uses("admin", down)],
        );
        set_router(&mut table, "green", true, &[RULE, &uses("r", healthy)]);
        assert_eq!(outcome(&table, "a", "/admin"), expected, "{down} {healthy}");
    }
}

#[test]
fn a_redirect_that_leads_back_leaves_the_request_to_the_next_route_and_its_guards() {
    let redirect = json!({ "redirect": "http://a/here", "allow": ["192.0.2.0/24"] });
    let table = table(json!({ "routes": [redirect, { "service": "web" }] }));
    assert_eq!(
        ["/here", "/other"].map(|path| outcome(&table, "a", path)),
        ["web", ", guarded"]
    );
}
