//! Routes that meet on one host: with and without TLS, on other listeners, or with one cookie.

use serde_json::json;
use tribune_routes::model::{Connection, Origin, Problem, Request};
use tribune_routes::table::Table;

use super::{destination, register, request, table};

/// Each option is for a router, and the middleware `m` asks for a login.
fn with_routers(options: &[&str]) -> Table {
    let mut table = table(json!({}));
    let tags: Vec<_> = options
        .iter()
        .map(|tag| format!("traefik.http.routers.{tag}"))
        .collect();
    let common = [
        "traefik.enable=true",
        "traefik.http.middlewares.m.basicauth.users=a:{SHA}x",
    ];
    let tags: Vec<_> = tags.iter().map(String::as_str).chain(common).collect();
    register(&mut table, "web", &[&tags]);
    table
}

fn router<'a>(table: &'a Table, listener: &str, path: &str) -> &'a str {
    let request = Request {
        listener,
        is_tls: listener == "https",
        ..request("a", path)
    };
    match &table.lookup(&request).unwrap().entry.route.origin {
        Origin::Traefik { router, .. } => router,
        other => panic!("{other}"),
    }
}

#[test]
fn a_router_without_tls_does_not_take_https_from_one_with_it() {
    let both = [
        "plain.rule=Host(`a`)",
        "secure.rule=Host(`a`)",
        "secure.tls=true",
    ];
    for (options, expected, warns) in [
        (&["secure.middlewares=m"][..], "secure", false),
        (
            &["secure.middlewares=m", "plain.entrypoints=web,websecure"],
            "secure",
            false,
        ),
        (
            &["secure.middlewares=m", "plain.priority=99"],
            "secure",
            true,
        ),
        (
            &["secure.middlewares=unknown", "plain.priority=99"],
            "secure",
            true,
        ),
        (&["plain.priority=99"], "secure", true),
        (
            &["plain.priority=99", "plain.entrypoints=web"],
            "secure",
            false,
        ),
        (&["plain.priority=99", "plain.middlewares=m"], "plain", true),
        (
            &["plain.priority=99", "plain.middlewares=unknown"],
            "plain",
            false,
        ),
    ] {
        let table = with_routers(&[&both[..], options].concat());
        let found = ["http", "https"].map(|listener| router(&table, listener, "/"));
        assert_eq!(found, ["plain", expected], "{options:?}");
        let warnings = table.warnings();
        let has_warning = warnings
            .iter()
            .any(|warning| warning.problem == Problem::HidesTlsRouter);
        assert_eq!(has_warning, warns, "{options:?}");
    }
    let meant = [
        "plain.priority=99",
        "plain.entrypoints=websecure",
        "secure.middlewares=m",
    ];
    assert_eq!(
        router(&with_routers(&[&both[..], &meant].concat()), "https", "/"),
        "plain"
    );
}

#[test]
fn a_protected_router_without_a_testable_rule_closes_the_hosts_of_its_instance() {
    let mut table = with_routers(&[
        "site.rule=Host(`a`)",
        "admin.rule=PathRegexp(`^/ü`)",
        "admin.middlewares=m",
        "admin.priority=1",
        "root.rule=PathRegexp(`^/ö`)",
        "root.middlewares=m",
        "root.priority=99",
    ]);
    register(&mut table, "other", &[&["urlprefix-/"]]);
    assert_eq!(
        ["a", "b"].map(|host| destination(&table, host, "/")),
        ["closed", "other"]
    );
    assert_eq!(table.warnings().len(), 2);
    let open = with_routers(&["site.rule=Host(`a`)", "admin.rule=PathRegexp(`^/ü`)"]);
    assert_eq!(destination(&open, "a", "/"), "web");
}

#[test]
fn a_router_for_an_unknown_entry_point_yields_to_one_that_names_the_listener() {
    let inner = [
        "inner.rule=Host(`a`) || Host(`b`)",
        "inner.entrypoints=internal",
    ];
    let public = ["public.rule=Host(`a`)", "public.entrypoints=web"];
    let admin = [
        "admin.rule=Host(`a`) && Path(`/x`)",
        "admin.priority=10",
        "admin.middlewares=m",
    ];
    let table = with_routers(&[&inner[..], &public, &admin].concat());
    assert_eq!(
        ["/", "/x"].map(|path| router(&table, "http", path)),
        ["public", "admin"]
    );
    assert_eq!(destination(&table, "b", "/"), "closed");
    let everywhere = with_routers(&[inner[0], inner[1], public[0]]);
    assert_eq!(destination(&everywhere, "a", "/"), "closed");
}

#[test]
fn a_tcp_route_yields_only_to_requests_that_may_come_before_it() {
    let mut table = table(json!({
        "listeners": [{"name": "inner", "listen": ":444", "protocol": "https"}],
        "routes": [
            {"protocol": "passthrough", "host": "*.pt.org", "service": "echo"},
            {"host": "own.pt.org", "service": "own"},
            {"host": "inner.pt.org", "listeners": ["inner"], "service": "own"},
        ],
    }));
    register(
        &mut table,
        "web",
        &[&["urlprefix-x.pt.org/", "urlprefix-named.org/"]],
    );
    register(
        &mut table,
        "named",
        &[&[
            "urlprefix-*.net/ proto=tcp",
            "urlprefix-x.pt.org/ proto=tcp",
        ]],
    );
    for (service, name, priority) in [("all", "*", 9), ("one", "named.org", 1)] {
        let tags = [
            format!("rule=HostSNI(`{name}`)"),
            format!("priority={priority}"),
        ];
        let tags = tags.map(|tag| format!("traefik.tcp.routers.{service}.{tag}"));
        let passthrough = format!("traefik.tcp.routers.{service}.tls.passthrough=true");
        register(
            &mut table,
            service,
            &[&["traefik.enable=true", &tags[0], &tags[1], &passthrough]],
        );
    }
    for (listener, name, expected) in [
        ("https", "x.pt.org", Some("echo")),
        ("https", "own.pt.org", None),
        ("https", "inner.pt.org", Some("echo")),
        ("inner", "inner.pt.org", None),
        ("https", "named.org", Some("one")),
    ] {
        let connection = Connection {
            listener,
            server_name: Some(name),
            client: [1; 4].into(),
        };
        let backend = table
            .lookup_tcp(connection)
            .and_then(|to| to.route.action.backends().next());
        assert_eq!(
            backend.map(|key| key.service.as_str()),
            expected,
            "{listener} {name}"
        );
    }
}

#[test]
fn an_https_router_keeps_its_hosts_from_the_tcp_routes_of_tags() {
    let named = "HostSNI(`x.a.org`)";
    for (http, tcp, is_kept) in [
        (&["rule=Host(`x.a.org`)", "tls=true"][..], named, true),
        (
            &["rule=Host(`x.a.org`) && Path(`/admin`)", "middlewares=m"],
            named,
            true,
        ),
        (&["rule=Host(`*.a.org`)", "tls=true"], named, true),
        (&["rule=PathPrefix(`/`)", "tls=true"], "HostSNI(`*`)", true),
        (&["rule=PathPrefix(`/`)", "tls=true"], named, false),
        (
            &["rule=HostRegexp(`org`)", "tls=true"],
            "HostSNIRegexp(`org`)",
            false,
        ),
        (&["rule=Host(`x.a.org`)"], named, false),
        (
            &["rule=Host(`x.a.org`)", "middlewares=m", "entrypoints=web"],
            named,
            false,
        ),
        (
            &["rule=Host(`x.a.org`)", "tls=true", "entrypoints=internal"],
            named,
            false,
        ),
    ] {
        for block in [json!({}), json!({"allowed_hosts": ["*.a.org"]})] {
            let mut tags: Vec<String> = http
                .iter()
                .map(|option| format!("traefik.http.routers.site.{option}"))
                .collect();
            tags.push(format!("traefik.tcp.routers.stream.rule={tcp}"));
            let mut tags: Vec<&str> = tags.iter().map(String::as_str).collect();
            tags.extend([
                "traefik.enable=true",
                "traefik.http.middlewares.m.basicauth.users=a:{SHA}x",
                "traefik.tcp.routers.stream.tls=true",
            ]);
            let mut table = table(block.clone());
            register(&mut table, "web", &[&tags]);
            let server_name = Some("x.a.org");
            let connection = Connection {
                listener: "https",
                server_name,
                client: [1; 4].into(),
            };
            assert_eq!(
                table.lookup_tcp(connection).is_none(),
                is_kept,
                "{http:?} {tcp} {block}"
            );
            let mut problems = table.warnings().iter().map(|warning| &warning.problem);
            let warns = problems.any(|problem| matches!(problem, Problem::HostOfHttpRouter(_)));
            assert_eq!(warns, is_kept, "{http:?} {tcp} {block}");
        }
    }
}

#[test]
fn a_tcp_route_that_takes_a_host_from_a_protected_route_gets_a_warning() {
    let named = "HostSNI(`x.a.org`)";
    let login = "traefik.http.routers.site.middlewares=m";
    let by_regex = "traefik.http.routers.site.rule=HostRegexp(`^x`)";
    for (http, tcp, warns) in [
        (&["urlprefix-x.a.org/ allow=ip:10.0.0.0/8"][..], named, true),
        (&["urlprefix-x.a.org/admin auth=unknown"], named, true),
        (&["urlprefix-*.a.org/ allow=ip:10.0.0.0/8"], named, true),
        (
            &["urlprefix-*.a.org/ allow=ip:10.0.0.0/8"],
            "HostSNI(`*`)",
            true,
        ),
        (&["urlprefix-/ allow=ip:10.0.0.0/8"], named, true),
        (&[by_regex, login], named, true),
        (&[by_regex, login], "HostSNIRegexp(`^x`)", true),
        (&[by_regex], named, false),
        (
            &[by_regex, login, "traefik.http.routers.site.entrypoints=web"],
            named,
            false,
        ),
        (&["urlprefix-x.a.org/"], named, false),
        (&["urlprefix-y.a.org/ allow=ip:10.0.0.0/8"], named, false),
        (
            &["urlprefix-x.a.org/ allow=ip:10.0.0.0/8"],
            "HostSNI(`*`)",
            false,
        ),
        (
            &["traefik.http.routers.site.rule=Host(`x.a.org`)", login],
            named,
            false,
        ),
    ] {
        for block in [json!({}), json!({"allowed_hosts": ["*.a.org"]})] {
            let rule = format!("traefik.tcp.routers.stream.rule={tcp}");
            let mut tags = vec![
                "traefik.enable=true",
                &rule,
                "traefik.tcp.routers.stream.tls=true",
            ];
            tags.extend(http);
            if http.contains(&login) {
                tags.push("traefik.http.middlewares.m.basicauth.users=a:{SHA}x");
            }
            let mut table = table(block.clone());
            register(&mut table, "web", &[&tags]);
            let mut problems = table.warnings().iter().map(|warning| &warning.problem);
            let found = problems.any(|problem| matches!(problem, Problem::BypassesProtection(_)));
            assert_eq!(found, warns, "{http:?} {tcp} {block}");
        }
    }
}

#[test]
fn a_closed_route_of_another_service_leaves_a_fabio_pool_open() {
    let mut table = table(json!({}));
    register(&mut table, "other", &[&["urlprefix-a/ auth=unknown"]]);
    assert_eq!(destination(&table, "a", "/"), "closed");
    register(&mut table, "web", &[&["urlprefix-a/"]]);
    assert_eq!(destination(&table, "a", "/"), "web");
}

#[test]
fn routes_that_overwrite_each_others_cookie_get_a_warning() {
    let first = json!({"host": "a", "path": "/1", "service": "one", "sticky_cookie": "seat"});
    for (second, count) in [
        (
            json!({"host": "a", "service": "two", "sticky_cookie": "seat"}),
            1,
        ),
        (json!({"service": "two", "sticky_cookie": "seat"}), 1),
        (
            json!({"host": "a", "service": "one", "sticky_cookie": "seat"}),
            0,
        ),
        (
            json!({"host": "b", "service": "two", "sticky_cookie": "seat"}),
            0,
        ),
        (
            json!({"host": "a", "service": "two", "sticky_cookie": "other"}),
            0,
        ),
        (
            json!({"host": "a", "service": "two", "sticky_cookie": {"name": "seat", "path": "/2"}}),
            0,
        ),
    ] {
        assert_eq!(
            table(json!({"routes": [first, second]})).warnings().len(),
            count,
            "{second}"
        );
    }
    let mut table = table(json!({"routes": [first]}));
    let cookie = "traefik.http.services.s.loadbalancer.sticky.cookie.name=seat";
    let tags = [
        "traefik.enable=true",
        "traefik.http.routers.r.rule=Host(`a`)",
        cookie,
    ];
    register(&mut table, "two", &[&tags]);
    let text = table.warnings()[0].to_string();
    assert!(
        text.contains("\"two\", \"r\": setting routes[0] sets the cookie \"seat\""),
        "{text}"
    );
}

#[test]
fn a_router_without_tls_loses_no_request_to_another_service_alone() {
    let mut table = with_routers(&[
        "plain.rule=Host(`a`)",
        "plain.priority=99",
        "secure.rule=Host(`a`) && Path(`/x`)",
        "secure.tls=true",
    ]);
    let rest = ["rule=PathPrefix(`/`)", "priority=1", "tls=true"];
    let rest = rest.map(|tag| format!("traefik.http.routers.rest.{tag}"));
    register(
        &mut table,
        "other",
        &[&["traefik.enable=true", &rest[0], &rest[1], &rest[2]]],
    );
    assert_eq!(
        ["/", "/x"].map(|path| router(&table, "https", path)),
        ["plain", "secure"]
    );
}

#[test]
fn the_operator_can_keep_routers_without_tls_off_https() {
    let mut table = table(json!({"traefik_https_needs_tls": true}));
    let tags = [
        "traefik.enable=true",
        "traefik.http.routers.r.rule=Host(`a`)",
    ];
    register(&mut table, "web", &[&tags]);
    let secure = Request {
        listener: "https",
        is_tls: true,
        ..request("a", "/")
    };
    assert_eq!(router(&table, "http", "/"), "r");
    assert!(table.lookup(&secure).is_err());
}
