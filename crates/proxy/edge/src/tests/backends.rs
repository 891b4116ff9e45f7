//! Splits, sticky cookies, and what happens to backends when the catalog or the settings change.

use tribune_api::health::{CheckServiceNode, HealthCheck};
use tribune_api::service::panic_threshold::PANIC_THRESHOLD;

use super::*;

fn canary_block(percent: u32) -> Value {
    let split = json!([
        { "tags": ["canary"], "percent": percent },
        { "tags": ["stable"], "percent": 100 - percent },
    ]);
    json!({
        "routes": [{ "service": "web", "split": split, "sticky_cookie": "seat" }],
        "show_error_details": true,
    })
}

fn cookie(reply: &Reply) -> String {
    format!(
        "cookie: other=1; {}",
        reply
            .header("set-cookie")
            .unwrap()
            .split(';')
            .next()
            .unwrap()
    )
}

#[tokio::test]
async fn a_split_without_instances_leaves_its_share_to_those_that_have_one() {
    let old = Echo::start("old").await;
    let new = Echo::start("new").await;
    let catalog = [old.row("web", &["stable"]), new.row("web", &["canary"])];
    let front = Front::start(canary_block(50));
    let watches = front.answer_watches(&catalog).await;
    let set = |catalog: &[CheckServiceNode]| {
        watches
            .iter()
            .for_each(|watch| assert!(answer(watch, catalog).is_some()))
    };
    assert_eq!(front.instances("a/", "", 40).await, ["new", "old"]);
    set(&[old.row("web", &["stable"])]);
    assert_eq!(front.instances("a/", "", 20).await, ["old"]);
    front.edge.change(load(canary_block(0)).unwrap());
    set(&[new.row("web", &["canary"])]);
    let reply = front.get("a/", "").await;
    assert_eq!(
        reply.body,
        "the catalog has no instance of web with the tag stable\n"
    );
    assert_eq!((reply.status, reply.header("set-cookie")), (503, None));
}

#[tokio::test]
async fn a_cookie_keeps_its_instance_on_every_balancer_for_as_long_as_that_works() {
    let (mut new, other) = (Echo::start("new-1").await, Echo::start("new-2").await);
    let old = Echo::start("old").await;
    let catalog = [
        new.row("web", &["canary"]),
        other.row("web", &["canary"]),
        old.row("web", &["stable"]),
    ];
    let first = Front::start(canary_block(100));
    let second = Front::start(canary_block(1));
    first.answer_watches(&[new.row("web", &["canary"])]).await;
    second.answer_watches(&catalog).await;
    let reply = first.get("a/", "cookie: seat=nonsense").await;
    assert!(
        reply
            .header("set-cookie")
            .unwrap()
            .ends_with("; Path=/; HttpOnly")
    );
    let seat = cookie(&reply);
    assert_eq!(second.instances("a/", &seat, 6).await, ["new-1"]);
    assert_eq!(second.get("a/", &seat).await.header("set-cookie"), None);
    new.stop().await;
    let moved = second.get("a/", &seat).await;
    assert_eq!(moved.instance(), "new-2");
    assert_ne!(cookie(&moved), seat);
    second.edge.change(load(canary_block(0)).unwrap());
    assert_eq!(second.get("a/", &cookie(&moved)).await.instance(), "old");
}

#[tokio::test]
async fn tags_bring_routes_with_the_instances_that_have_them() {
    let front = Front::start(json!({ "routes_from_tags": true, "show_error_details": true }));
    let one = Echo::start("one").await;
    let two = Echo::start("two").await;
    let mut rows = [
        one.row(
            "web",
            &["urlprefix-a.test/", "urlprefix-a.test/api strip=/api"],
        ),
        two.row("web", &["urlprefix-a.test/"]),
    ];
    front.register("web", &rows);
    assert_eq!(front.instances("a.test/", "", 4).await, ["one", "two"]);
    assert_eq!(front.instances("a.test/api", "", 4).await, ["one"]);
    let reply = front.get("a.test/api/x", "x-real-ip: 10.0.0.1").await;
    assert_eq!(
        (reply.line(), reply.received("x-real-ip")),
        ("GET /x", Some("127.0.0.1"))
    );
    let status = front.edge.status(front.proxy.address());
    let instances = status.iter().flat_map(|service| &service.instances);
    let counts: Vec<_> = instances
        .map(|instance| (&*instance.id, instance.requests))
        .collect();
    assert_eq!(counts, [("one", 7), ("two", 2)]);
    rows[0].checks.push(HealthCheck {
        status: "critical".into(),
        output: "down".into(),
        ..Default::default()
    });
    front.register("web", &rows);
    assert_eq!(front.instances("a.test/api", "", 4).await, ["two"]);
    front.register("web", &rows[..1]);
    assert_eq!(front.get("a.test/api", "").await.status, 503);
    front.edge.hide_services();
    assert!(front.get("a.test/", "").await.body.contains("token"));
    front.register("web", &[]);
    assert_eq!(front.get("a.test/", "").await.status, 404);
    assert!(front.edge.status(front.proxy.address()).is_empty());
}

#[tokio::test]
async fn a_route_that_cannot_protect_is_closed_and_hides_the_next() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let web = Echo::start("web").await;
    front.register(
        "web",
        &[web.row("web", &["urlprefix-/", "urlprefix-/admin auth=missing"])],
    );
    assert_eq!(
        [
            front.get("a/", "").await.status,
            front.get("a/admin", "").await.status
        ],
        [200, 503]
    );
}

#[tokio::test]
async fn before_all_tags_are_read_only_the_routes_of_the_settings_answer() {
    let own = json!([{ "path": "/health", "respond": { "status": 204 } }]);
    let front = Front::start(json!({ "routes_from_tags": true, "routes": own }));
    let web = Echo::start("web").await;
    let rows = vec![crate::SharedRow::new(web.row("web", &["urlprefix-/"]))];
    front.edge.set_service("web", rows, &BTreeSet::new());
    let mut early = front.begin("GET", "a/admin", "connection: close").await;
    assert_eq!(front.get("a/health", "").await.status, 204);
    front.register(
        "admin",
        &[web.row("admin", &["urlprefix-/admin allow=ip:10.0.0.0/8"])],
    );
    assert_eq!(Reply::read(&mut early).await.status, 403);
}

/// The same instance on a node whose agent is running.
fn with_agent(mut row: CheckServiceNode) -> CheckServiceNode {
    row.checks.push(HealthCheck {
        check_id: "serfHealth".to_owned(),
        status: "passing".to_owned(),
        ..HealthCheck::default()
    });
    row
}

#[tokio::test]
async fn a_successor_gets_all_requests_of_an_instance_whose_agent_is_away() {
    let old = Echo::start("old").await;
    let new = Echo::start("new").await;
    let router = |name| format!("traefik.http.routers.{name}.rule=Host(`b`)");
    let front = Front::start(json!({ "routes_from_tags": true }));
    for (name, echo) in [("blue", &old), ("green", &new)] {
        let tags = ["urlprefix-a/", "traefik.enable=true", &router(name)];
        front.register(name, &[with_agent(echo.row(name, &tags))]);
    }
    let left = BTreeSet::from(["node".to_owned()]);
    assert!(front.edge.set_service("blue", Vec::new(), &left).is_some());
    for url in ["a/", "b/"] {
        assert_eq!(front.instances(url, "", 20).await, ["new"], "{url}");
    }
}

#[tokio::test]
async fn routes_stay_while_the_agent_of_their_last_instance_is_away() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let web = Echo::start("web").await;
    front.register("web", &[with_agent(web.row("web", &["urlprefix-/"]))]);
    let left = BTreeSet::from(["node".to_owned()]);
    assert!(front.edge.set_service("web", Vec::new(), &left).is_some());
    assert_eq!(front.get("a/", "").await.instance(), "web");
}

#[tokio::test]
async fn an_instance_that_is_away_stays_in_use_when_its_middleware_changes() {
    let block = |network| {
        let middlewares = json!({ "vpn": { "allow": [network] } });
        json!({ "routes_from_tags": true, "middlewares": middlewares })
    };
    let front = Front::start(block("127.0.0.0/8"));
    let web = Echo::start("web").await;
    let tags = [
        "traefik.enable=true",
        "traefik.http.routers.web.middlewares=vpn@file",
    ];
    front.register("web", &[with_agent(web.row("web", &tags))]);
    let left = BTreeSet::from(["node".to_owned()]);
    assert!(front.edge.set_service("web", Vec::new(), &left).is_some());
    front.edge.change(load(block("127.0.0.0/16")).unwrap());
    assert_eq!(front.get("web/", "").await.status, 200);
}

#[tokio::test]
async fn an_instance_that_returns_with_other_tags_is_no_longer_away() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let web = Echo::start("web").await;
    let other = Echo::start("other").await;
    let failing = |mut row: CheckServiceNode| {
        row.checks.push(HealthCheck {
            status: "critical".to_owned(),
            output: "refused".to_owned(),
            ..HealthCheck::default()
        });
        row
    };
    front.register("web", &[with_agent(web.row("web", &["urlprefix-/"]))]);
    let left = BTreeSet::from(["node".to_owned()]);
    assert!(front.edge.set_service("web", Vec::new(), &left).is_some());
    let rows = [
        other.row("web", &["urlprefix-/"]),
        web.row("web", &["urlprefix-/new"]),
    ];
    front.register("web", &rows.map(failing));
    assert_eq!(front.get("a/", "").await.status, 503);
}

#[tokio::test]
async fn connections_and_ejections_survive_changes_of_tags_and_settings() {
    let front = Front::start(json!({ "routes_from_tags": true }));
    let good = Echo::start("good").await;
    let mut dead = Echo::start("dead").await;
    // Register it at port 1, where nothing listens. Stopping it would free its port for others.
    dead.address.set_port(1);
    let register = |tag| front.register("web", &[dead.row("web", &[tag]), good.row("web", &[tag])]);
    let errors = || {
        let status = front.edge.status(front.proxy.address());
        status
            .iter()
            .flat_map(|service| &service.instances)
            .map(|one| one.errors)
            .sum::<u64>()
    };
    register("urlprefix-/old");
    assert_eq!(front.instances("a/old", "", 2).await, ["good"]);
    register("urlprefix-/new");
    assert!(errors() > 0);
    assert_eq!(front.get("a/new", "").await.instance(), "good");
    assert_eq!(good.connections(), 1);
    front
        .edge
        .change(load(json!({ "routes_from_tags": true, "retries": 3 })).unwrap());
    assert!(errors() > 0);
    assert_eq!(front.get("a/new", "").await.instance(), "good");
}

#[tokio::test]
async fn routes_share_a_connection_and_may_name_another_port() {
    let web = Echo::start("web").await;
    let admin = Echo::start("admin").await;
    let own = json!([{ "path": "/admin", "service": "web", "port": admin.address.port() }]);
    let front = Front::start(json!({ "routes_from_tags": true, "routes": own }));
    let rows = [web.row("web", &["urlprefix-/a", "urlprefix-/b strip=/b"])];
    front.register("web", &rows);
    front.register("api", &[web.row("api", &["urlprefix-/c"])]);
    front.answer_watches(&rows).await;
    for (url, instance) in [
        ("h/a", "web"),
        ("h/b", "web"),
        ("h/c", "web"),
        ("h/admin", "admin"),
    ] {
        assert_eq!(front.get(url, "").await.instance(), instance);
    }
    assert_eq!(web.connections(), 1);
}

#[tokio::test]
async fn a_catalog_watch_lasts_as_long_as_a_route_needs_its_instances() {
    let web = Echo::start("web-1").await;
    let catalog = [web.row("web", &[])];
    let front = Front::start(json!({ "service": "web" }));
    let watch = front.answer_watches(&catalog).await.pop().unwrap();
    front
        .edge
        .change(load(json!({ "service": "web", "policy": "least_requests" })).unwrap());
    assert!(front.answer_watches(&[]).await.is_empty());
    assert_eq!(front.get("a/", "").await.instance(), "web-1");
    front
        .edge
        .change(load(json!({ "service": "web", "datacenter": "dc2" })).unwrap());
    timeout(TIME_MAX, watch.unused()).await.unwrap();
    assert_eq!(
        front
            .answer_watches(&[])
            .await
            .pop()
            .unwrap()
            .source()
            .datacenter,
        "dc2"
    );
    assert_eq!(answer(&watch, &catalog), None);
    assert_eq!(front.get("a/", "").await.status, 503);
}

#[tokio::test]
async fn the_tags_of_an_instance_count_while_no_check_is_critical() {
    let old = Echo::start("old").await;
    let new = Echo::start("new").await;
    let front = Front::start(json!({ "routes_from_tags": true }));
    for (status, expected) in [("critical", "old"), ("warning", "new"), ("critical", "old")] {
        let mut row = new.row("web", &["urlprefix-a/api"]);
        row.checks.push(HealthCheck {
            status: status.to_owned(),
            ..HealthCheck::default()
        });
        front.register("web", &[old.row("web", &["urlprefix-a/"]), row]);
        assert_eq!(
            front.get("a/api", "").await.instance(),
            expected,
            "{status}"
        );
    }
}

#[tokio::test]
async fn a_panic_threshold_exposes_no_instance_whose_tags_do_not_count() {
    let open = Echo::start("open").await;
    let alike = Echo::start("alike").await;
    let guarded = Echo::start("guarded").await;
    let mut rows = [
        open.row("web", &["urlprefix-a/"]),
        alike.row("web", &["urlprefix-a/", "unrelated"]),
        guarded.row("web", &["urlprefix-a/ allow=ip:10.0.0.0/8"]),
    ];
    for row in &mut rows[1..] {
        row.service.meta = Some([(PANIC_THRESHOLD.to_owned(), "90".to_owned())].into());
        row.checks.push(HealthCheck {
            status: "critical".to_owned(),
            ..HealthCheck::default()
        });
    }
    let front = Front::start(json!({ "routes_from_tags": true }));
    front.register("web", &rows);
    assert_eq!(front.instances("a/", "", 6).await, ["alike", "open"]);
}

#[tokio::test]
async fn a_host_that_moves_from_a_tag_to_the_settings_is_never_without_a_route() {
    let ca = pki::Ca::new(&["a.test"]);
    let web = Echo::start("web").await;
    let front =
        Front::start(json!({ "certificate_dir": ca.directory(), "routes_from_tags": true }));
    front.register("web", &[web.row("web", &["urlprefix-a.test/"])]);
    let changes = front.edge.tls_host_changes();
    let routes = json!([{ "host": "a.test", "service": "web" }]);
    front
        .edge
        .change(load(json!({ "certificate_dir": ca.directory(), "routes": routes })).unwrap());
    assert!(front.edge.table().tls_host("a.test").is_some());
    assert!(
        !changes.has_changed().unwrap(),
        "the host was gone for a moment"
    );
}
