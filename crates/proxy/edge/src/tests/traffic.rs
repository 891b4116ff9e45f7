//! Which requests count as failures of a route, and what a probe learns.

use tribune_api::health::{HealthCheck, STATUS_CRITICAL};
use tribune_balancer::proxy::FaultKind;
use tribune_balancer::proxy::router::now;

use super::*;

/// The route, the service and the fault of the one request that has been counted.
fn counted(front: &Front) -> Option<(String, String, Option<FaultKind>)> {
    let mut all = front.edge.take_traffic();
    let row = all.pop()?;
    assert_eq!((row.traffic.served + row.traffic.failed, all.len()), (1, 0));
    let fault = row.traffic.last_fault.map(|fault| fault.kind);
    Some((row.route.unwrap(), row.service, fault))
}

async fn front_with_every_kind_of_route() -> (Front, Echo) {
    let front = Front::start(json!({
        "routes_from_tags": true,
        "routes": [
            { "path": "/paused", "respond": { "status": 503, "body": "later" } },
            { "path": "/misspelled", "service": "wbe" },
        ],
    }));
    let web = Echo::start("web-1").await;
    let tags = [
        "urlprefix-/web",
        "urlprefix-/denied deny=ip:127.0.0.0/8",
        "urlprefix-/closed auth=unknown",
    ];
    front.register("web", &[web.row("web", &tags)]);
    front.answer_watches(&[]).await;
    (front, web)
}

#[tokio::test]
async fn only_requests_that_the_balancer_cannot_serve_are_failures() {
    let (front, _web) = front_with_every_kind_of_route().await;
    for (path, route, service, fault) in [
        ("web", "urlprefix-/web", "web", None),
        ("denied", "urlprefix-/denied", "web", None),
        ("paused", "routes[0]", "", None),
        (
            "misspelled",
            "routes[1]",
            "wbe",
            Some(FaultKind::NoInstance),
        ),
        (
            "closed",
            "urlprefix-/closed",
            "web",
            Some(FaultKind::InvalidRoute),
        ),
    ] {
        front.get(&format!("t/{path}"), "").await;
        assert_eq!(counted(&front), Some((route.into(), service.into(), fault)));
    }
}

#[tokio::test]
async fn a_route_that_left_with_its_service_fails_until_the_service_is_back() {
    let (front, web) = front_with_every_kind_of_route().await;
    front.register("web", &[]);
    assert_eq!(front.get("t/web", "").await.status, 404);
    let missing = (
        "urlprefix-/web".into(),
        "web".into(),
        Some(FaultKind::NoInstance),
    );
    assert_eq!(counted(&front), Some(missing));
    front.get("t/never-existed", "").await;
    assert_eq!(counted(&front), None);

    front.register("web", &[web.row("web", &["urlprefix-/moved"])]);
    front.get("t/web", "").await;
    assert_eq!(counted(&front), None);
}

#[tokio::test]
async fn a_probe_learns_the_stage_at_which_it_ends() {
    let (front, _web) = front_with_every_kind_of_route().await;
    for (path, stage) in [
        ("nothing", "route"),
        ("closed", "route"),
        ("denied", "middleware"),
        ("misspelled", "instance"),
        ("web", "instance"),
    ] {
        let headers = "connection: close\ntribune-probe: 1";
        let mut stream = front.begin("HEAD", &format!("t/{path}"), headers).await;
        let mut head = String::new();
        stream.read_to_string(&mut head).await.unwrap();
        assert_eq!(value(&head, "tribune-probe-stage"), Some(stage), "{head}");
    }
}

#[tokio::test]
async fn only_a_client_on_a_private_network_learns_the_stage() {
    let routes = json!([{ "path": "/hidden", "respond": { "status": 404 } }]);
    for trusted in [vec!["127.0.0.1"], vec![]] {
        let front = Front::start(json!({ "routes": routes, "trusted_proxies": trusted }));
        for (client, stage) in [
            ("10.0.0.1", Some("middleware")),
            ("fd00::1", Some("middleware")),
            ("192.0.2.1", None),
            ("10.0.0.1, 2001:db8::1", None),
        ] {
            let headers = format!("connection: close\ntribune-probe: 1\nx-forwarded-for: {client}");
            let mut stream = front.begin("HEAD", "t/hidden", &headers).await;
            let mut head = String::new();
            stream.read_to_string(&mut head).await.unwrap();
            assert_eq!(
                value(&head, "tribune-probe-stage"),
                stage,
                "{client}: {head}"
            );
        }
    }
}

#[tokio::test]
async fn only_the_route_of_a_crashed_service_is_still_missed_after_an_hour() {
    let web = Echo::start("web-1").await;
    for (critical_checks, missed) in [
        (vec![], 0),
        (vec!["http"], 1),
        (vec!["_service_maintenance:web-1"], 0),
        (vec!["http", "_node_maintenance"], 0),
    ] {
        let front = Front::start(json!({ "routes_from_tags": true }));
        let mut row = web.row("web", &["urlprefix-/web"]);
        row.checks.extend(critical_checks.iter().map(|id| {
            let check = json!({ "CheckID": id, "Status": STATUS_CRITICAL }).to_string();
            serde_json::from_str::<HealthCheck>(&check).unwrap()
        }));
        front.register("web", &[row]);
        front.register("web", &[]);
        assert_eq!(front.edge.lost_routes().len(), 1);
        let later = front.edge.lost_routes_at(now() + Duration::from_secs(3600));
        assert_eq!(later.len(), missed, "{critical_checks:?}");
    }
}
