//! Precedence, claims, conflicts and names, each by example.

use serde_json::json;
use tribune_routes::model::{Action, Connection, Effect, Problem, Step};
use tribune_routes::table::{Table, TlsHost, is_dns_name};

use super::{destination, register, request, settings, strings, table};

const ENABLE: &str = "traefik.enable=true";
const RULE: &str = "traefik.http.routers.r.rule=Host(`a`)";
const USES_M: &str = "traefik.http.routers.r.middlewares=m";

fn has_warning(table: &Table, problem: &Problem, effect: Effect) -> bool {
    table
        .warnings()
        .iter()
        .any(|warning| (&warning.problem, warning.effect) == (problem, effect))
}

fn steps(table: &Table) -> Vec<String> {
    let found = table.lookup(&request("a", "/")).unwrap();
    found
        .entry
        .route
        .steps
        .iter()
        .map(Step::to_string)
        .collect()
}

#[test]
fn settings_come_first_and_each_kind_of_tag_keeps_its_order() {
    let routes = json!([{"path": "/s", "service": "first"}, {"path": "/s/t", "service": "never"}]);
    let mut table = table(json!({"routes": routes, "service": "last"}));
    register(&mut table, "host", &[&["urlprefix-a.org/"]]);
    register(
        &mut table,
        "long",
        &[&["urlprefix-a.org/api", "urlprefix-c.org/api"]],
    );
    register(&mut table, "wild", &[&["urlprefix-*.org/"]]);
    register(&mut table, "any", &[&["urlprefix-/api/v1"]]);
    register(
        &mut table,
        "t",
        &[&[ENABLE, "traefik.http.routers.t.rule=Host(`t.org`)"]],
    );
    let longer = "traefik.http.routers.u.rule=Host(`t.org`) && Path(`/u`)";
    register(&mut table, "u", &[&[ENABLE, longer]]);
    for (host, path, expected) in [
        ("a.org", "/s/t", "first"),
        ("A.org.:80", "/x", "host"),
        ("a.org", "/api/v1", "long"),
        ("c.org", "/x", "wild"),
        ("b.org", "/api/v1", "wild"),
        ("b.net", "/api/v1", "any"),
        ("t.org", "/", "t"),
        ("t.org", "/u", "u"),
        ("b.net", "/", "last"),
    ] {
        assert_eq!(destination(&table, host, path), expected, "{host}{path}");
    }
}

#[test]
fn no_spelling_of_a_path_gets_past_a_closed_route() {
    let mut table = table(json!({}));
    register(&mut table, "site", &[&["urlprefix-a/", "urlprefix-b/"]]);
    register(&mut table, "admin", &[&["urlprefix-a/admin auth=unknown"]]);
    for (path, expected) in [
        ("/x/../admin", "closed"),
        ("/%61dmin", "closed"),
        ("//admin", "Ambiguous"),
        ("/x/..%2Fadmin", "Ambiguous"),
        ("/x//y;z", "site"),
    ] {
        assert_eq!(destination(&table, "a", path), expected, "{path}");
    }
    let sent_on = |host| table.lookup(&request(host, "/x/../y")).unwrap().path;
    assert_eq!([sent_on("a"), sent_on("b")], [Some("/y".to_owned()), None]);
}

#[test]
fn a_service_gets_only_its_hosts_and_their_certificates() {
    let hosts = json!({"*": ["*.org"], "shop": ["shop.org"]});
    let mut table = table(json!({"allowed_hosts": hosts, "acme": {"accept_terms": true}}));
    let changes = register(
        &mut table,
        "web",
        &[&["urlprefix-a.org/", "urlprefix-a.net/", "urlprefix-/x"]],
    );
    let wanted = changes.tls_hosts_set.iter().filter(|host| host.wants_acme);
    assert_eq!(
        Vec::from_iter(wanted.map(|host| host.name.as_str())),
        ["a.org"]
    );
    let rule = "traefik.http.routers.r.rule=Host(`b.org`) || Host(`shop.org`) || Path(`/t`)";
    register(&mut table, "other", &[&[ENABLE, rule]]);
    for (host, path, expected) in [
        ("a.org", "/", "web"),
        ("a.net", "/x", "NoRoute"),
        ("c.org", "/x", "web"),
        ("b.org", "/", "other"),
        ("c.org", "/t", "other"),
        ("shop.org", "/x", "NoRoute"),
        ("shop.org", "/t", "NoRoute"),
    ] {
        assert_eq!(destination(&table, host, path), expected, "{host}{path}");
    }
    assert_eq!(table.tls_host("shop.org"), None);
    assert!(has_warning(&table, &Problem::Confined, Effect::Served));
    let reserved = Problem::Reserved {
        host: "shop.org".into(),
        owner: "shop".into(),
    };
    assert!(has_warning(&table, &reserved, Effect::Served));
}

#[test]
fn a_fabio_pool_has_the_weights_and_protections_of_its_members() {
    let mut table = table(json!({}));
    register(&mut table, "old", &[&["urlprefix-a/"]]);
    register(
        &mut table,
        "new",
        &[&["urlprefix-a/ weight=0.1 allow=ip:10.0.0.0/8"]],
    );
    assert_eq!(destination(&table, "a", "/"), "new old");
    assert_eq!(steps(&table), ["allow only 10.0.0.0/8"]);
    let found = table.lookup(&request("a", "/")).unwrap();
    let Action::Forward(forward) = &found.entry.route.action else {
        panic!("{found:?}")
    };
    for (healthy, expected) in [
        ([1, 3], 10),
        ([2, 3], 20),
        ([0, 3], 0),
        ([1, 0], 100),
        ([11, 3], 100),
    ] {
        let picks = (0..100).map(|step| forward.pick(step * 10_000, |position| healthy[position]));
        assert_eq!(
            picks.filter(|position| *position == 0).count(),
            expected,
            "{healthy:?}"
        );
    }
    let key = &forward.splits[1].backend;
    let declares = |tags: &[&str]| table.declared_backends("old", &strings(tags)).contains(key);
    assert!(declares(&["urlprefix-a/"]));
    assert!(!declares(&["urlprefix-b/"]));
}

#[test]
fn one_traefik_router_in_two_services_is_a_pool_or_a_conflict() {
    let mut table = table(json!({}));
    let shared = "traefik.http.services.s.loadbalancer.server.port=80";
    register(&mut table, "blue", &[&[ENABLE, RULE, shared]]);
    register(&mut table, "green", &[&[ENABLE, RULE, shared]]);
    assert_eq!(destination(&table, "a", "/"), "blue green");
    register(&mut table, "green", &[&[ENABLE, RULE]]);
    assert_eq!(destination(&table, "a", "/"), "closed");
    assert!(has_warning(
        &table,
        &Problem::Conflict("blue".into()),
        Effect::Closed
    ));
    register(&mut table, "green", &[]);
    assert_eq!(
        (destination(&table, "a", "/").as_str(), table.warnings()),
        ("blue", &[][..])
    );
}

#[test]
fn during_a_deployment_the_latest_tags_count_and_all_instances_serve() {
    let mut table = table(json!({}));
    let old = [
        ENABLE,
        RULE,
        "traefik.http.services.s.loadbalancer.server.port=80",
    ];
    let prefix = "traefik.http.middlewares.m.addprefix.prefix=/v2";
    let new = [
        ENABLE,
        RULE,
        "traefik.http.services.s.loadbalancer.server.port=81",
        USES_M,
        prefix,
    ];
    register(&mut table, "web", &[&old, &new]);
    assert_eq!(steps(&table), ["add the prefix /v2"]);
    assert_eq!(
        Vec::from_iter(table.backends().map(|key| key.port)),
        [Some(80), Some(81)]
    );
    assert!(has_warning(&table, &Problem::Disagreement, Effect::Served));
    register(&mut table, "web", &[&new, &old]);
    assert!(steps(&table).is_empty());
}

#[test]
fn a_route_follows_a_middleware_of_another_service() {
    let mut table = table(json!({}));
    register(&mut table, "web", &[&[ENABLE, RULE, USES_M]]);
    assert_eq!(destination(&table, "a", "/"), "closed");
    register(
        &mut table,
        "one",
        &[&[ENABLE, "traefik.http.middlewares.m.addprefix.prefix=/1"]],
    );
    assert_eq!(steps(&table), ["add the prefix /1"]);
    register(
        &mut table,
        "two",
        &[&[ENABLE, "traefik.http.middlewares.m.addprefix.prefix=/2"]],
    );
    assert!(has_warning(
        &table,
        &Problem::AmbiguousReference("m".into()),
        Effect::Closed
    ));
    register(&mut table, "one", &[]);
    assert_eq!(steps(&table), ["add the prefix /2"]);
    register(
        &mut table,
        "two",
        &[&[ENABLE, "traefik.http.middlewares.m.chain.middlewares=m"]],
    );
    assert!(has_warning(
        &table,
        &Problem::EndlessChain("m".into()),
        Effect::Closed
    ));
}

#[test]
fn a_service_that_may_not_share_neither_closes_nor_replaces_a_middleware() {
    let mut table = table(json!({"traefik_shared_from": ["SSO"]}));
    register(&mut table, "web", &[&[ENABLE, RULE, USES_M]]);
    register(
        &mut table,
        "sso",
        &[&[ENABLE, "traefik.http.middlewares.m.addprefix.prefix=/1"]],
    );
    register(
        &mut table,
        "other",
        &[&[ENABLE, "traefik.http.middlewares.m.addprefix.prefix=/2"]],
    );
    assert_eq!(steps(&table), ["add the prefix /1"]);
    register(&mut table, "sso", &[]);
    assert_eq!(destination(&table, "a", "/"), "closed");
    assert!(has_warning(
        &table,
        &Problem::NotShared("m".into()),
        Effect::Closed
    ));
    table.set_settings(settings(json!({"traefik_shared_from": ["*"]})));
    assert_eq!(steps(&table), ["add the prefix /2"]);
}

#[test]
fn a_router_exposes_another_service_only_if_the_operator_shares_that() {
    let mut table = table(json!({}));
    let defines = "traefik.http.services.s.loadbalancer.server.port=80";
    let protected = [
        ENABLE,
        defines,
        "traefik.http.routers.own.rule=Host(`b`)",
        "traefik.http.routers.own.middlewares=m",
        "traefik.http.middlewares.m.ipallowlist.sourcerange=10.0.0.0/8",
    ];
    register(&mut table, "admin", &[&protected]);
    register(
        &mut table,
        "web",
        &[&[ENABLE, RULE, "traefik.http.routers.r.service=s"]],
    );
    assert_eq!(
        ["a", "b"].map(|host| destination(&table, host, "/")),
        ["closed", "admin"]
    );
    assert!(has_warning(
        &table,
        &Problem::NotShared("s".into()),
        Effect::Closed
    ));
    table.set_settings(settings(json!({"traefik_shared_from": ["admin"]})));
    register(&mut table, "other", &[&[ENABLE, defines]]);
    assert_eq!(destination(&table, "a", "/"), "admin");
}

#[test]
fn tags_need_the_operator_for_files_servers_and_listeners() {
    let allowing = json!({
        "allowed_user_files": ["/users"], "allowed_auth_urls": ["http://sso"],
        "mesh_service": "edge",
        "middlewares": {"office": {"allow": ["10.0.0.0/8"]}},
        "listeners": [{"name": "inner", "listen": ":81"}],
    });
    for tags in [
        [
            USES_M,
            "traefik.http.middlewares.m.basicauth.usersfile=/users",
        ],
        [
            USES_M,
            "traefik.http.middlewares.m.forwardauth.address=http://sso/check",
        ],
        ["", "traefik.http.routers.r.middlewares=office@file"],
        ["", "traefik.http.routers.r.entrypoints=inner"],
        ["", "traefik.consulcatalog.connect=true"],
    ] {
        let mut table = table(json!({}));
        register(&mut table, "web", &[&[ENABLE, RULE, tags[0], tags[1]]]);
        assert_eq!(destination(&table, "a", "/"), "closed", "{tags:?}");
        table.set_settings(settings(allowing.clone()));
        assert!(
            table.entries().all(|entry| !entry.route.is_closed()),
            "{tags:?}"
        );
    }
}

#[test]
fn a_tcp_route_takes_only_its_listener_and_no_named_https_host() {
    let mut table = table(json!({"routes": [{"host": "own.org", "service": "own"}]}));
    register(&mut table, "web", &[&["urlprefix-web.org/"]]);
    register(
        &mut table,
        "db",
        &[&["urlprefix-:5432 proto=tcp", "urlprefix-:1 proto=tcp"]],
    );
    assert!(!table.has_tls_routes("db"));
    for (service, name) in [("all", "*"), ("named", "own.org")] {
        let rule = format!("traefik.tcp.routers.{service}.rule=HostSNI(`{name}`)");
        let passthrough = format!("traefik.tcp.routers.{service}.tls.passthrough=true");
        register(&mut table, service, &[&[ENABLE, &rule, &passthrough]]);
    }
    assert!(table.has_tls_routes("db") && !table.has_own_tls_routes("db"));
    for (listener, server_name, expected) in [
        ("db", None, Some("db")),
        ("db", Some("own.org"), Some("db")),
        ("http", None, None),
        ("https", Some("other.org"), Some("all")),
        ("https", Some("Web.org"), None),
        ("https", Some("own.org"), None),
    ] {
        let found = table.lookup_tcp(Connection {
            listener,
            server_name,
            client: [1; 4].into(),
        });
        assert_eq!(
            found.and_then(|entry| entry.route.origin.service()),
            expected,
            "{server_name:?}"
        );
    }
    register(&mut table, "db", &[]);
    let listener = "db";
    let server_name = Some("own.org");
    let client = [1; 4].into();
    let found = table.lookup_tcp(Connection {
        listener,
        server_name,
        client,
    });
    assert_eq!(found.unwrap().route.origin.service(), Some("named"));
}

#[test]
fn allowed_hosts_give_a_tcp_route_for_any_name_no_https_host() {
    let mut table = table(json!({"allowed_hosts": ["web.org", "vault.org"]}));
    register(&mut table, "web", &[&["urlprefix-web.org/"]]);
    let rule = "traefik.tcp.routers.r.rule=HostSNI(`*`)";
    register(
        &mut table,
        "vault",
        &[&[ENABLE, rule, "traefik.tcp.routers.r.tls.passthrough=true"]],
    );
    let is_taken = |name| {
        let listener = "https";
        let client = [1; 4].into();
        table
            .lookup_tcp(Connection {
                listener,
                server_name: Some(name),
                client,
            })
            .is_some()
    };
    assert_eq!(["web.org", "vault.org"].map(is_taken), [false, true]);
}

#[test]
fn middlewares_under_a_misspelled_section_close_only_their_router() {
    for section in ["https.", "htpp.", ""] {
        let mut table = table(json!({}));
        let stray = format!("traefik.{section}routers.r.Middlewares=m");
        let other = "traefik.http.routers.other.rule=Host(`b`)";
        register(&mut table, "web", &[&[ENABLE, RULE, other, &stray]]);
        assert_eq!(
            ["a", "b"].map(|host| destination(&table, host, "/")),
            ["closed", "web"]
        );
    }
}

#[test]
fn a_change_reports_only_what_differs_and_leaves_clones_alone() {
    let mut table = table(json!({}));
    let first = register(
        &mut table,
        "web",
        &[&["urlprefix-a.org/", "urlprefix-b.org/"]],
    );
    first
        .routes_added
        .iter()
        .for_each(|entry| entry.attach(7_u8));
    let tags = ["urlprefix-a.org/", "urlprefix-b.org/", "other"];
    assert!(register(&mut table, "web", &[&tags, &tags[..2]]).is_empty());
    assert!(
        table
            .set_settings(settings(json!({"request_id": true})))
            .is_empty()
    );
    let before = table.clone();
    let changes = register(
        &mut table,
        "web",
        &[&["urlprefix-a.org/", "urlprefix-c.org/"]],
    );
    let host = TlsHost {
        name: "c.org".into(),
        wants_acme: false,
        asks_client_certificate: false,
    };
    assert_eq!(
        (changes.tls_hosts_set, changes.tls_hosts_removed),
        (vec![host], strings(&["b.org"]))
    );
    assert_eq!(
        (changes.routes_added.len(), changes.routes_removed.len()),
        (1, 1)
    );
    assert_eq!(
        table
            .lookup(&request("a.org", "/"))
            .unwrap()
            .entry
            .attached(),
        Some(&7_u8)
    );
    assert_eq!(
        [&before, &table].map(|table| destination(table, "b.org", "/")),
        ["web", "NoRoute"]
    );
}

#[test]
fn a_tag_can_neither_change_via_nor_ask_for_a_very_slow_hash() {
    for (options, expected) in [
        (&["headers.customrequestheaders.Via="][..], "closed"),
        (&["headers.customrequestheaders.via=1.1 other"], "closed"),
        (
            &["headers.customrequestheaders.Connection=close, Via"],
            "closed",
        ),
        (&["headers.customrequestheaders.Connection=Upgrade"], "web"),
        (&["headers.customresponseheaders.Via="], "web"),
        (
            &["basicauth.users=a:{SHA}x", "basicauth.headerfield=Via"],
            "closed",
        ),
        (
            &[
                "forwardauth.address=http://sso/",
                "forwardauth.authresponseheaders=Via",
            ],
            "closed",
        ),
        (&["forwardauth.address=http://sso/"], "web"),
        (&["basicauth.users=a:$2y$12$x"], "web"),
        (&["basicauth.users=a:$2y$12$x,b:$2a$13$x"], "closed"),
    ] {
        let mut table = table(json!({"allowed_auth_urls": ["http://sso"]}));
        let own = options
            .iter()
            .map(|option| format!("traefik.http.middlewares.m.{option}"));
        let own = Vec::from_iter(own);
        let tags = [ENABLE, RULE, USES_M]
            .into_iter()
            .chain(own.iter().map(String::as_str));
        register(&mut table, "web", &[&Vec::from_iter(tags)]);
        assert_eq!(destination(&table, "a", "/"), expected, "{options:?}");
    }
}

#[test]
fn a_change_reports_a_name_that_it_makes_ambiguous() {
    let mut table = table(json!({}));
    for (service, prefix, count) in [("a", 1, 0), ("b", 1, 0), ("c", 2, 1), ("c", 2, 0)] {
        let tag = format!("traefik.http.middlewares.m.addprefix.prefix=/{prefix}");
        let warnings = register(&mut table, service, &[&[ENABLE, &tag]]).warnings;
        let problem = Problem::AmbiguousName("m".into());
        assert_eq!(
            warnings
                .iter()
                .filter(|warning| warning.problem == problem)
                .count(),
            count
        );
    }
}

#[test]
fn only_whole_names_in_lower_case_are_dns_names() {
    assert!(
        ["a.example.org", "xn--bcher-kva.test"]
            .into_iter()
            .all(is_dns_name)
    );
    let malformed = [
        "", "a..test", "..", "a/b.test", "a?b.test", "-a.test", "a_b.test",
    ];
    let others = ["*.a.test", "10.0.0.1", "::1", "intranet", "A.test"];
    for name in malformed.into_iter().chain(others) {
        assert!(!is_dns_name(name), "{name}");
    }
}

#[test]
fn a_router_borrows_a_traefik_service_only_from_an_instance_without_protections() {
    let borrower = [ENABLE, RULE, "traefik.http.routers.r.service=s"];
    let open = [
        ENABLE,
        "traefik.http.services.s.loadbalancer.server.port=80",
    ];
    let login = [
        "traefik.http.routers.own.middlewares=m",
        "traefik.http.middlewares.m.basicauth.users=ann:{SHA}x",
    ];
    for (lender, is_reached) in [(open.to_vec(), true), ([open, login].concat(), false)] {
        let mut table = table(json!({}));
        register(&mut table, "web", &[&lender, &borrower]);
        let route = &table.lookup(&request("a", "/")).unwrap().entry.route;
        let own = table.declared_backends("web", &strings(&lender));
        assert_eq!(
            route.action.backends().any(|key| own.contains(key)),
            is_reached
        );
        assert_eq!(
            has_warning(&table, &Problem::ProtectedTarget, Effect::Closed),
            !is_reached
        );
    }
}

#[test]
fn instances_share_a_router_by_their_weights() {
    let weight = |value| format!("traefik.http.services.s.loadbalancer.server.weight={value}");
    let [none, heavy] = [0, 3].map(weight);
    let plain = "traefik.http.services.s.loadbalancer.passhostheader=true";
    let mut table = table(json!({}));
    let instances: [&[&str]; 3] = [
        &[ENABLE, RULE, plain],
        &[ENABLE, RULE, &none],
        &[ENABLE, RULE, &heavy],
    ];
    register(&mut table, "web", &instances);
    let found = table.lookup(&request("a", "/")).unwrap();
    let Action::Forward(forward) = &found.entry.route.action else {
        panic!("{found:?}")
    };
    assert_eq!(
        Vec::from_iter(forward.weights(|_| 2)),
        [250_000, 0, 750_000]
    );
    assert_eq!(table.warnings(), []);
}

#[test]
fn a_router_is_disabled_until_the_operator_defines_the_options_that_it_names() {
    let tags = [
        ENABLE,
        RULE,
        "traefik.http.routers.r.tls.options=strict@file",
        "traefik.http.services.s.loadbalancer.serverstransport=slow@file",
    ];
    let tls_options = json!({"strict": {"min_version": "1.3", "client_certificate": true}});
    let transports = json!({"slow": {"response_timeout": "5m"}});
    for partial in [
        json!({"transports": transports}),
        json!({"client_ca_file": "ca", "tls_options": tls_options}),
    ] {
        let mut table = table(partial);
        register(&mut table, "web", &[&tags]);
        assert_eq!(table.summary().closed_routes, 1);
    }

    let whole =
        json!({"client_ca_file": "ca", "tls_options": tls_options, "transports": transports});
    let mut table = table(whole);
    register(&mut table, "web", &[&tags]);
    assert_eq!(table.warnings(), []);
    assert!(table.needs_tls13("A") && table.asks_client_certificate("a"));
    let options = table
        .backends()
        .next()
        .unwrap()
        .call_options
        .as_ref()
        .unwrap();
    assert_eq!(options.response_timeout.unwrap().as_secs(), 300);
}

#[test]
fn a_list_with_a_trusted_proxy_gets_a_warning_until_the_operator_chooses_the_address() {
    let list = "traefik.http.middlewares.m.ipallowlist.sourcerange=192.0.2.0/24";
    for (block, warning_count) in [
        (json!({"trusted_proxies": ["192.0.2.1"]}), 1),
        (json!({"trusted_proxies": ["10.0.0.1"]}), 0),
        (
            json!({"trusted_proxies": ["192.0.2.1"], "traefik_client_address": "forwarded"}),
            0,
        ),
    ] {
        let mut table = table(block.clone());
        register(&mut table, "web", &[&[ENABLE, RULE, USES_M, list]]);
        assert_eq!(table.warnings().len(), warning_count, "{block}");
    }
}

#[test]
fn a_router_without_entry_points_stays_on_the_default_listeners() {
    let mut table = table(json!({"traefik_default_listeners": ["websecure"]}));
    register(&mut table, "web", &[&[ENABLE, RULE]]);
    assert_eq!(destination(&table, "a", "/"), "NoRoute");
    register(
        &mut table,
        "web",
        &[&[ENABLE, RULE, "traefik.http.routers.r.entrypoints=web"]],
    );
    assert_eq!(destination(&table, "a", "/"), "web");
}

#[test]
fn a_route_serves_without_error_pages_that_it_may_not_use() {
    let errors = [
        "traefik.http.middlewares.m.errors.status=500-599",
        "traefik.http.middlewares.m.errors.service=pages",
    ];
    for (shared_from, step_count) in [("other", 0), ("pages", 1)] {
        let mut table = table(json!({"traefik_shared_from": [shared_from]}));
        register(
            &mut table,
            "web",
            &[&[ENABLE, RULE, USES_M, errors[0], errors[1]]],
        );
        register(&mut table, "pages", &[&[ENABLE]]);
        assert_eq!(destination(&table, "a", "/"), "web");
        assert_eq!(
            (steps(&table).len(), table.warnings().len()),
            (step_count, 1 - step_count)
        );
    }
}

#[test]
fn harmless_tags_get_no_warning() {
    let mut table = table(json!({}));
    let harmless = [
        "traefik.docker.network=proxy",
        "traefik.port=8080",
        "traefik.frontend.passHostHeader=true",
        "traefik.http.routers.r.tls=true",
        "traefik.http.routers.r.entrypoints=web,websecure",
        "traefik.http.middlewares.m.retry.attempts=4",
    ];
    register(
        &mut table,
        "web",
        &[&[&[ENABLE, RULE, USES_M][..], &harmless].concat()],
    );
    assert_eq!(table.warnings(), []);
    register(
        &mut table,
        "web",
        &[&[ENABLE, RULE, "traefik.frontend.auth.basic=ann:x"]],
    );
    assert_eq!(table.warnings().len(), 1);
}

#[test]
fn a_fabio_route_for_grpc_with_a_host_says_that_dsthost_does_not_count() {
    let mut table = table(json!({}));
    register(&mut table, "pay", &[&["urlprefix-/pay.Pay proto=grpc"]]);
    assert_eq!(table.warnings(), []);
    register(&mut table, "pay", &[&["urlprefix-test/pay.Pay proto=grpc"]]);
    assert!(table.warnings()[0].to_string().contains("dsthost"));
}

#[test]
fn a_star_as_the_host_matches_every_host_unless_the_router_asks_for_traefik_2() {
    let any_host = "traefik.http.routers.r.rule=Host(`*`)";
    for (syntax, expected, warning_count) in [("default", "web", 0), ("v2", "NoRoute", 1)] {
        let mut table = table(json!({}));
        let syntax = format!("traefik.http.routers.r.rulesyntax={syntax}");
        register(&mut table, "web", &[&[ENABLE, any_host, &syntax]]);
        assert_eq!(destination(&table, "a.example.org", "/"), expected);
        assert_eq!(table.warnings().len(), warning_count);
    }
}

#[test]
fn the_option_sticky_without_a_value_does_not_disable_its_route() {
    let mut table = table(json!({}));
    let sticky = "traefik.http.services.s.loadbalancer.sticky";
    register(&mut table, "web", &[&[ENABLE, RULE, sticky]]);
    assert_eq!(destination(&table, "a", "/"), "web");
}

#[test]
fn the_handshake_refuses_tls_1_2_only_if_every_route_for_the_host_does() {
    let strict =
        json!({"host": "a.test", "path": "/pay", "service": "w", "tls_min_version": "1.3"});
    for (host, is_refused) in [("b.test", true), ("*.test", false), ("", false)] {
        let other = json!({"host": host, "path": "/public", "service": "w"});
        let table = table(json!({"routes": [strict, other]}));
        assert_eq!(table.needs_tls13("a.test"), is_refused, "{host}");
    }
}

#[test]
fn the_default_tls_options_apply_to_a_router_without_tls() {
    let mut table = table(json!({"tls_options": {"default": {"min_version": "1.3"}}}));
    register(&mut table, "web", &[&[ENABLE, RULE]]);
    assert!(table.needs_tls13("a"));
}

#[test]
fn a_host_pattern_asks_for_client_certificates_only_on_its_hosts() {
    let options = json!({"mtls": {"client_certificate": true}});
    let mut table = table(json!({"client_ca_file": "ca", "tls_options": options}));
    let rule = "traefik.http.routers.r.rule=HostRegexp(`^.+[.]private[.]test$`)";
    register(
        &mut table,
        "web",
        &[&[ENABLE, rule, "traefik.http.routers.r.tls.options=mtls"]],
    );
    assert!(table.asks_client_certificate("a.private.test"));
    assert!(!table.asks_client_certificate("public.test"));
}

#[test]
fn a_flag_may_end_with_a_windows_line_end() {
    let mut table = table(json!({}));
    register(
        &mut table,
        "web",
        &[&[ENABLE, RULE, "traefik.http.routers.r.tls=true\r"]],
    );
    assert_eq!((table.entries().count(), table.warnings()), (1, &[][..]));
}
