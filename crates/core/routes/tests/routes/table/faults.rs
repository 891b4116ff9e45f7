//! One instance with a bad tag is left out, and the other instances of its service keep serving.

use serde_json::json;
use tribune_routes::model::{Effect, Problem, Step};
use tribune_routes::table::Table;

use super::{destination, register, register_with_health, request, settings, strings, table};

const ENABLE: &str = "traefik.enable=true";
const RULE: &str = "traefik.http.routers.web.rule=Host(`a`)";
const USES_M: &str = "traefik.http.routers.web.middlewares=m";
const LOGIN: &str = "traefik.http.middlewares.m.basicauth.users=ann:{SHA}x";
const TYPO: &str = "traefik.http.routers.web.entrypoint=web";

fn is_left_out(table: &Table, tags: &[&str]) -> bool {
    table.declared_backends("web", &strings(tags)).is_empty()
}

#[test]
fn an_instance_with_any_kind_of_bad_tag_is_left_out_with_a_warning() {
    let traefik: &[&str] = &[ENABLE, RULE];
    let fabio: &[&str] = &["urlprefix-a/"];
    let admin_login = "traefik.http.routers.admin.middlewares=m";
    let admin = "traefik.http.routers.admin.rule=Host(`a`) && PathPrefix(`/admin`)";
    for (good, bad) in [
        (traefik, &[ENABLE, RULE, TYPO][..]),
        (
            traefik,
            &[ENABLE, RULE, "traefik.http.routers.web.entrypoints=wbe"],
        ),
        (
            traefik,
            &[ENABLE, RULE, "traefik.http.routers.web.service=unknown"],
        ),
        (
            traefik,
            &[
                ENABLE,
                RULE,
                "traefik.http.services.web.loadbalancer.server.port=http",
            ],
        ),
        (traefik, &[ENABLE, RULE, USES_M]),
        (
            traefik,
            &[
                ENABLE,
                RULE,
                USES_M,
                "traefik.http.middlewares.m.basicauth.user=a:b",
            ],
        ),
        (
            traefik,
            &[
                ENABLE,
                "traefik.http.routers.web.rule=Host('a')",
                USES_M,
                LOGIN,
            ],
        ),
        (
            traefik,
            &[ENABLE, "traefik.http.routers.web.rule=Host(`forbidden`)"],
        ),
        (traefik, &[ENABLE, "traefik.htp.routers.web.rule=Host(`a`)"]),
        (traefik, &[ENABLE, "traefik.frontend.auth.basic=ann:x"]),
        (traefik, &[ENABLE, RULE, admin, admin_login]),
        (
            traefik,
            &[
                ENABLE,
                RULE,
                "traefik.http.routers.admin.rul=Host(`a`)",
                admin_login,
                LOGIN,
            ],
        ),
        (
            traefik,
            &[
                ENABLE,
                "traefik.http.routers.admin.rule=Host(`b`)",
                admin_login,
            ],
        ),
        (fabio, &["urlprefix-a/ alow=ip:10.0.0.0/8"]),
        (fabio, &["urlprefix-a/", "urlprefix-a/admin auth=unknown"]),
        (
            fabio,
            &["urlprefix-a/", "urlprefix-a:x/admin allow=ip:10.0.0.0/8"],
        ),
    ] {
        for instances in [[good, bad], [bad, good]] {
            let mut table = table(json!({"allowed_hosts": ["a", "b", "web"]}));
            let warnings = register(&mut table, "web", &instances).warnings;
            assert_eq!(destination(&table, "a", "/admin"), "web", "{bad:?}");
            assert!(
                is_left_out(&table, bad) && !is_left_out(&table, good),
                "{bad:?}"
            );
            assert!(
                warnings
                    .iter()
                    .any(|warning| warning.effect == Effect::InstanceLeftOut)
            );
        }
    }
}

#[test]
fn a_bad_instance_does_not_serve_the_open_route_of_instances_that_are_down() {
    let bad: &[&str] = &[
        ENABLE,
        "traefik.http.routers.web.rule=Host('a')",
        USES_M,
        LOGIN,
    ];
    let mut table = table(json!({}));
    register_with_health(&mut table, "web", &[(&[ENABLE, RULE], false), (bad, true)]);
    assert!(is_left_out(&table, bad));
}

#[test]
fn a_fault_that_all_instances_have_leaves_none_out() {
    let closed = "urlprefix-a/admin auth=unknown";
    let old: &[&str] = &["urlprefix-a/", closed];
    let new: &[&str] = &["urlprefix-a/", "urlprefix-a/new", closed];
    let bad: &[&str] = &["urlprefix-a/ alow=ip:10.0.0.0/8", closed];
    let mut table = table(json!({}));
    register(&mut table, "web", &[old, new, bad]);
    assert_eq!(
        [old, new, bad].map(|tags| is_left_out(&table, tags)),
        [false, false, true]
    );
    assert_eq!(
        ["/", "/admin"].map(|path| destination(&table, "a", path)),
        ["web", "closed"]
    );
}

#[test]
fn a_closed_route_that_takes_nothing_from_others_leaves_its_instance_in() {
    let old: &[&str] = &[ENABLE, RULE, "traefik.http.routers.web.entrypoints=web"];
    for more in [
        [
            "traefik.http.routers.x.rule=Host(`a`)",
            "traefik.http.routers.x.entrypoints=internal",
        ],
        [
            "traefik.http.routers.x.rule=Host(`b`)",
            "traefik.http.routers.x.middlewares=unknown",
        ],
    ] {
        let new = [old, &more].concat();
        let mut table = table(json!({}));
        register(&mut table, "web", &[old, &new]);
        assert!(!is_left_out(&table, &new), "{more:?}");
        assert_eq!(destination(&table, "a", "/"), "web");
    }
}

#[test]
fn a_bad_instance_does_not_close_the_routes_that_borrow_a_middleware_from_its_service() {
    let mut table = table(json!({}));
    register(&mut table, "web", &[&[ENABLE, RULE, USES_M]]);
    let bad = "traefik.http.middlewares.m.basicauth.user=ann:{SHA}x";
    register(&mut table, "sso", &[&[ENABLE, LOGIN], &[ENABLE, bad]]);
    let route = &table.lookup(&request("a", "/")).unwrap().entry.route;
    assert!(
        matches!(route.steps.as_slice(), [Step::BasicAuth(_)]),
        "{route:?}"
    );
    assert!(
        table
            .warnings()
            .iter()
            .any(|warning| warning.service == "sso")
    );
}

#[test]
fn a_bad_canary_with_a_service_of_its_own_does_not_close_the_router_that_it_shares() {
    for canary in ["canary", "web-canary"] {
        let mut table = table(json!({}));
        register(&mut table, "web", &[&[ENABLE, RULE]]);
        register(&mut table, canary, &[&[ENABLE, RULE, TYPO]]);
        assert_eq!(destination(&table, "a", "/"), "web", "{canary}");
    }
}

#[test]
fn of_two_versions_that_hurt_each_other_the_older_one_stays() {
    let admin = "traefik.http.routers.admin.rule=Host(`b`)";
    let old: &[&str] = &[
        ENABLE,
        RULE,
        admin,
        "traefik.http.routers.admin.middlewares=unknown",
    ];
    for canary in [&[ENABLE, RULE, TYPO][..], &[ENABLE, RULE, TYPO, admin]] {
        let mut table = table(json!({}));
        register(&mut table, "web", &[old, canary]);
        assert_eq!(
            ["a", "b"].map(|host| destination(&table, host, "/")),
            ["web", "closed"]
        );
        assert!(
            is_left_out(&table, canary) && !is_left_out(&table, old),
            "{canary:?}"
        );
    }
}

#[test]
fn scaling_up_the_older_version_does_not_make_it_the_newer_one() {
    let admin = "traefik.http.routers.admin.rule=Host(`b`)";
    let old: &[&str] = &[
        ENABLE,
        RULE,
        admin,
        "traefik.http.routers.admin.middlewares=unknown",
    ];
    let canary: &[&str] = &[ENABLE, RULE, TYPO, admin];
    let mut table = table(json!({}));
    register(&mut table, "web", &[old, canary, old]);
    assert!(is_left_out(&table, canary) && !is_left_out(&table, old));

    table.set_settings(settings(json!({})));
    assert!(is_left_out(&table, canary) && !is_left_out(&table, old));

    register(&mut table, "web", &[canary, old]);
    assert!(is_left_out(&table, old) && !is_left_out(&table, canary));
}

#[test]
fn a_fixed_route_leaves_out_the_older_and_the_newer_versions_that_have_its_fault() {
    let closed = "urlprefix-a/admin auth=unknown";
    let old: &[&str] = &["urlprefix-a/", closed];
    let fixed: &[&str] = &[
        "urlprefix-a/",
        "urlprefix-a/admin",
        "urlprefix-b/ auth=unknown",
    ];
    let new: &[&str] = &["urlprefix-a/", "urlprefix-a/new", closed];
    let mut table = table(json!({}));
    register(&mut table, "web", &[old, fixed, new]);
    assert_eq!(
        [old, fixed, new].map(|tags| is_left_out(&table, tags)),
        [true, false, true]
    );
    assert_eq!(destination(&table, "a", "/admin"), "web");
}

const OFFICE_ONLY: &str = "traefik.http.middlewares.m.ipallowlist.sourcerange=192.168.0.0/16";
const EVERYBODY: &str = "traefik.http.middlewares.m.ipallowlist.sourcerange=0.0.0.0/0";
const GATE_RULE: &str = "traefik.http.routers.gate.rule=Host(`gate`)";

/// True if the host `a` has an open route whose allow list keeps the client out.
fn refuses_client(table: &Table) -> bool {
    let request = request("a", "/");
    let route = &table.lookup(&request).unwrap().entry.route;
    route
        .steps
        .iter()
        .any(|step| step.refuses_client(request.client))
}

#[test]
fn a_left_out_instance_supplies_no_middleware_to_other_services() {
    let old: &[&str] = &[ENABLE, GATE_RULE, OFFICE_ONLY];
    for typo in ["entrypoint=web", "middlewares=unknown"] {
        let typo = format!("traefik.http.routers.gate.{typo}");
        let canary: &[&str] = &[ENABLE, GATE_RULE, EVERYBODY, &typo];
        let mut table = table(json!({}));
        register(&mut table, "web", &[&[ENABLE, RULE, USES_M]]);
        register(&mut table, "gate", &[old, canary]);
        assert!(refuses_client(&table), "{typo}");

        register(&mut table, "gate", &[&[ENABLE, GATE_RULE], canary]);
        assert_eq!(destination(&table, "a", "/"), "closed", "{typo}");
    }
}

#[test]
fn an_instance_supplies_its_middleware_once_a_third_service_repairs_its_route() {
    let uses_n = "traefik.http.routers.gate.middlewares=n";
    let mut table = table(json!({}));
    register(&mut table, "web", &[&[ENABLE, RULE, USES_M]]);
    let versions: [&[&str]; 2] = [
        &[ENABLE, GATE_RULE, EVERYBODY],
        &[ENABLE, GATE_RULE, OFFICE_ONLY, uses_n],
    ];
    register(&mut table, "gate", &versions);
    assert!(!refuses_client(&table));
    register(
        &mut table,
        "third",
        &[&[ENABLE, "traefik.http.middlewares.n.addprefix.prefix=/n"]],
    );
    assert!(refuses_client(&table));
    register(&mut table, "third", &[]);
    assert!(!refuses_client(&table));
}

#[test]
fn a_left_out_instance_supplies_no_middleware_to_its_own_service() {
    let mut table = table(json!({}));
    register(&mut table, "gate", &[&[ENABLE, GATE_RULE, OFFICE_ONLY]]);
    let canary: &[&str] = &[ENABLE, RULE, USES_M, EVERYBODY, TYPO];
    register(&mut table, "web", &[&[ENABLE, RULE, USES_M], canary]);
    assert!(is_left_out(&table, canary) && refuses_client(&table));
}

#[test]
fn a_left_out_instance_supplies_no_traefik_service() {
    let mut table = table(json!({"traefik_shared_from": ["gate"]}));
    register(
        &mut table,
        "web",
        &[&[ENABLE, RULE, "traefik.http.routers.web.service=new"]],
    );
    let new_service = "traefik.http.services.new.loadbalancer.server.port=1";
    let typo = "traefik.http.routers.gate.entrypoint=web";
    register(
        &mut table,
        "gate",
        &[
            &[ENABLE, GATE_RULE],
            &[ENABLE, GATE_RULE, new_service, typo],
        ],
    );
    assert_eq!(destination(&table, "a", "/"), "closed");
}

#[test]
fn a_bad_middleware_of_one_service_gives_way_only_to_a_good_one_of_its_kind() {
    for (good, bad, expected) in [
        (
            "basicauth.users=ann:{SHA}x",
            "basicAuth.user=ann:{SHA}x",
            "web",
        ),
        ("addprefix.prefix=/x", "addprefix.prefx=/x", "web"),
        ("addprefix.prefix=/x", "basicauth.user=ann:{SHA}x", "closed"),
        (
            "basicauth.users=ann:{SHA}x",
            "plugin.oidc.realm=staff",
            "closed",
        ),
        ("headers.framedeny=true", "headers.allowedhosts=a", "closed"),
        (
            "chain.middlewares=open",
            "chain.middleware=open,login",
            "closed",
        ),
    ] {
        let open = "traefik.http.middlewares.open.addprefix.prefix=/x";
        let good_tag = format!("traefik.http.middlewares.m.{good}");
        let bad_tag = format!("traefik.http.middlewares.m.{bad}");
        for bad_service in ["before", "later"] {
            let mut table = table(json!({}));
            register(&mut table, "web", &[&[ENABLE, RULE, USES_M]]);
            register(&mut table, "good", &[&[ENABLE, &good_tag, open]]);
            assert_eq!(destination(&table, "a", "/"), "web", "{good}");
            register(&mut table, bad_service, &[&[ENABLE, &bad_tag]]);
            assert_eq!(destination(&table, "a", "/"), expected, "{bad}");
            assert!(
                table
                    .warnings()
                    .iter()
                    .any(|warning| warning.service == bad_service),
                "{bad}"
            );
        }
    }
}

#[test]
fn a_protection_gets_a_warning_until_a_router_of_any_service_uses_it() {
    let chain = "traefik.http.middlewares.c.chain.middlewares=m";
    let uses_chain = "traefik.http.routers.web.middlewares=c";
    let mut table = table(json!({}));
    register(
        &mut table,
        "gate",
        &[&[ENABLE, GATE_RULE, OFFICE_ONLY, chain]],
    );
    let [warning] = table.warnings() else {
        panic!("{:?}", table.warnings())
    };
    assert_eq!(
        (warning.subject.as_str(), &warning.problem),
        ("m", &Problem::UnusedProtection)
    );
    assert_eq!(
        warning.effect,
        Effect::Served,
        "any other effect is a problem in `status`"
    );

    register(&mut table, "web", &[&[ENABLE, RULE, uses_chain]]);
    assert!(table.warnings().is_empty());
    register(&mut table, "web", &[]);
    assert_eq!(table.warnings().len(), 1);
}
