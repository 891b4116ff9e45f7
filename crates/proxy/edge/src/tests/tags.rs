//! Which requests reach an instance that has protections, or a bad tag, among its tags.

use super::*;

const ROUTER: [&str; 2] = [
    "traefik.enable=true",
    "traefik.http.routers.r.rule=Host(`a`)",
];

#[tokio::test]
async fn an_instance_gets_requests_only_while_its_tags_can_be_followed() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let old = Echo::start("old").await;
    let new = Echo::start("new").await;
    let borrowing = [ROUTER[0], ROUTER[1], "traefik.http.routers.r.middlewares=m"];
    front.register(
        "web",
        &[new.row("web", &borrowing), old.row("web", &ROUTER)],
    );
    assert_eq!(front.instances("a/", "", 6).await, ["old"]);

    let middleware = "traefik.http.middlewares.m.addprefix.prefix=/v2";
    front.register("lender", &[old.row("lender", &[ROUTER[0], middleware])]);
    assert_eq!(front.instances("a/", "", 6).await, ["new", "old"]);
    front.register("lender", &[]);
    assert_eq!(front.instances("a/", "", 6).await, ["old"]);
}

#[tokio::test]
async fn a_deregistered_instance_gets_no_more_requests_even_if_it_was_the_last() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let one = Echo::start("one").await;
    let two = Echo::start("two").await;
    front.register("web", &[one.row("web", &ROUTER), two.row("web", &ROUTER)]);
    assert_eq!(front.instances("a/", "", 4).await, ["one", "two"]);
    front.register("web", &[two.row("web", &ROUTER)]);
    assert_eq!(front.instances("a/", "", 4).await, ["two"]);
    front.register("web", &[]);
    assert_eq!(front.get("a/", "").await.status, 404);
}

#[tokio::test]
async fn the_lists_of_a_fabio_tag_test_the_peer_and_every_forwarded_address() {
    let web = Echo::start("web").await;
    let direct = Front::start(json!({ "routes_from_tags": true }));
    let behind =
        Front::start(json!({ "routes_from_tags": true, "trusted_proxies": ["127.0.0.1"] }));
    let private = "allow=ip:127.0.0.0/8,ip:10.0.0.0/8";
    for (front, list, sent, status) in [
        (&direct, private, "10.0.0.1, unknown", 200),
        (&direct, private, "192.0.2.1, 10.0.0.1", 403),
        (
            &direct,
            private,
            "10.0.0.1\nx-forwarded-for: [2001:db8::1]:80",
            403,
        ),
        (
            &direct,
            private,
            "192.0.2.1\nconnection: x-forwarded-for",
            403,
        ),
        (&direct, "allow=ip:10.0.0.0/8", "10.0.0.1", 403),
        (&direct, "deny=ip:192.0.2.0/24", "10.0.0.1", 200),
        (&direct, "deny=ip:192.0.2.0/24", "::ffff:192.0.2.1", 403),
        (&behind, "allow=ip:10.0.0.0/8", "10.0.0.1", 200),
        (&behind, "allow=ip:10.0.0.0/8", "192.0.2.1, 10.0.0.1", 403),
        (&behind, "deny=ip:192.0.2.0/24", "192.0.2.1, 10.0.0.1", 403),
        (&behind, "deny=ip:127.0.0.1", "10.0.0.1", 403),
    ] {
        front.register("web", &[web.row("web", &[&format!("urlprefix-a/ {list}")])]);
        let reply = front.get("a/", &format!("x-forwarded-for: {sent}")).await;
        assert_eq!(reply.status, status, "{list} {sent}");
    }
}

#[tokio::test]
async fn a_rule_sees_the_headers_that_describe_the_client() {
    let web = Echo::start("web").await;
    let direct = Front::start(json!({ "routes_from_tags": true }));
    let behind =
        Front::start(json!({ "routes_from_tags": true, "trusted_proxies": ["127.0.0.1"] }));
    let own_address = "Header(`X-Real-Ip`, `127.0.0.1`)";
    let visitor = r"HeaderRegexp(`X-Real-Ip`, `^192\.`)";
    for (front, rule, url, sent, status) in [
        (&direct, own_address, "a/", "", 200),
        (&direct, visitor, "a/", "x-real-ip: 192.0.2.1", 404),
        (&behind, visitor, "a/", "x-real-ip: 192.0.2.1", 200),
        (&behind, visitor, "a/", "x-forwarded-for: 192.0.2.1", 200),
        (&direct, "Header(`X-Forwarded-Port`, `80`)", "a/", "", 200),
        (
            &direct,
            "Header(`X-Forwarded-Port`, `80`)",
            "a:81/",
            "",
            404,
        ),
    ] {
        let rule_tag = format!("traefik.http.routers.r.rule={rule}");
        front.register("web", &[web.row("web", &[ROUTER[0], &rule_tag])]);
        assert_eq!(front.get(url, sent).await.status, status, "{rule} {sent}");
    }
}

#[tokio::test]
async fn a_trusted_proxy_may_name_its_client_in_x_real_ip_alone() {
    let web = Echo::start("web").await;
    let only_real_ip = "x-real-ip: 192.0.2.1";
    let both = "x-real-ip: 192.0.2.1\nx-forwarded-for: 192.0.2.2";
    for (trusted, sent, expected) in [
        ("127.0.0.1", only_real_ip, "192.0.2.1"),
        ("127.0.0.1", both, "192.0.2.2"),
        (
            "127.0.0.1",
            &both.replace("192.0.2.2", "unknown"),
            "127.0.0.1",
        ),
        ("127.0.0.1", "", "127.0.0.1"),
        ("10.0.0.1", only_real_ip, "127.0.0.1"),
    ] {
        let front = Front::start(json!({ "routes_from_tags": true, "trusted_proxies": [trusted] }));
        front.register("web", &[web.row("web", &ROUTER)]);
        let reply = front.get("a/", sent).await;
        assert_eq!(reply.received("x-real-ip"), Some(expected), "{sent}");
    }
}

#[tokio::test]
async fn a_negative_max_age_ends_the_sticky_cookie_at_once() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let web = Echo::start("web").await;
    let tags = [
        ROUTER[0],
        ROUTER[1],
        "traefik.http.services.s.loadbalancer.sticky.cookie.maxage=-1",
    ];
    front.register("web", &[web.row("web", &tags)]);
    let reply = front.get("a/", "").await;
    assert!(reply.header("set-cookie").unwrap().contains("; Max-Age=0"));
    assert_eq!(front.edge.table().warnings(), []);
}

#[tokio::test]
async fn a_client_keeps_its_instance_while_a_deployment_adds_a_protection() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let sticky = ["traefik.http.services.s.loadbalancer.sticky.cookie.name=seat"];
    let list = [
        "traefik.http.routers.r.middlewares=m",
        "traefik.http.middlewares.m.ipallowlist.sourcerange=127.0.0.0/8",
    ];
    let old = Echo::start("old").await;
    let new = Echo::start("new").await;
    let old_row = old.row("web", &[&ROUTER[..], &sticky].concat());
    let new_row = new.row("web", &[&ROUTER[..], &sticky, &list].concat());
    for (row, name) in [(&old_row, "old"), (&new_row, "new")] {
        front.register("web", std::slice::from_ref(row));
        let reply = front.get("a/", "").await;
        let cookie = reply
            .header("set-cookie")
            .unwrap()
            .split(';')
            .next()
            .unwrap();
        front.register("web", &[old_row.clone(), new_row.clone()]);
        assert_eq!(
            front
                .instances("a/", &format!("cookie: {cookie}"), 20)
                .await,
            [name]
        );
    }
}

#[tokio::test]
async fn an_allow_list_tests_the_address_that_its_strategy_or_the_operator_chooses() {
    let web = Echo::start("web").await;
    let list = "traefik.http.middlewares.m.ipallowlist";
    for (trusted, chosen, range, strategy, status) in [
        ("127.0.0.1", "forwarded", "192.0.2.2", "depth=0", 200),
        ("127.0.0.1", "forwarded", "127.0.0.1", "depth=0", 403),
        ("127.0.0.1", "peer", "127.0.0.1", "depth=0", 200),
        ("127.0.0.1", "peer", "192.0.2.1", "depth=2", 200),
        ("127.0.0.1", "peer", "0.0.0.0/0", "depth=3", 403),
        (
            "127.0.0.1",
            "peer",
            "192.0.2.1",
            "excludedips=192.0.2.2",
            200,
        ),
        ("10.0.0.1", "peer", "0.0.0.0/0", "depth=1", 403),
    ] {
        let front = Front::start(json!({
            "routes_from_tags": true,
            "trusted_proxies": [trusted],
            "traefik_client_address": chosen,
        }));
        let own = [
            "traefik.http.routers.r.middlewares=m",
            &format!("{list}.sourcerange={range}"),
            &format!("{list}.ipstrategy.{strategy}"),
        ];
        front.register("web", &[web.row("web", &[&ROUTER[..], &own].concat())]);
        let reply = front
            .get("a/", "x-forwarded-for: 192.0.2.1, 192.0.2.2")
            .await;
        assert_eq!(
            reply.status, status,
            "{trusted} {chosen} {range} {strategy}"
        );
    }
}

#[tokio::test]
async fn an_ip_strategy_ignores_the_forwarded_header() {
    let web = Echo::start("web").await;
    let front = Front::start(json!({ "routes_from_tags": true, "trusted_proxies": ["127.0.0.1"] }));
    let own = [
        "traefik.http.routers.r.middlewares=m",
        "traefik.http.middlewares.m.ipallowlist.sourcerange=192.0.2.1",
        "traefik.http.middlewares.m.ipallowlist.ipstrategy.depth=1",
    ];
    front.register("web", &[web.row("web", &[&ROUTER[..], &own].concat())]);
    assert_eq!(
        front.get("a/", "forwarded: for=192.0.2.1").await.status,
        403
    );
    assert_eq!(
        front.get("a/", "x-forwarded-for: 192.0.2.1").await.status,
        200
    );
}

#[tokio::test]
async fn a_middleware_that_allows_nothing_leaves_a_preflight_request_to_the_next() {
    let web = Echo::start("web").await;
    let front = Front::start(json!({ "routes_from_tags": true }));
    let own = [
        "traefik.http.routers.r.middlewares=vary,cors",
        "traefik.http.middlewares.vary.headers.addvaryheader=true",
        "traefik.http.middlewares.cors.headers.accesscontrolalloworiginlist=https://app",
    ];
    front.register("web", &[web.row("web", &[&ROUTER[..], &own].concat())]);
    let preflight = "origin: https://app\naccess-control-request-method: PUT";
    let reply = front.send("OPTIONS", "a/", preflight, "").await;
    assert_eq!(
        reply.header("access-control-allow-origin"),
        Some("https://app")
    );
}
