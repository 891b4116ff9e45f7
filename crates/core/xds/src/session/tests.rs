//! The order of updates, with a client that accepts each one when the test lets it.

use bytes::BytesMut;
use proptest::prelude::*;
use tribune_mesh_model::ProxyKind;
use tribune_mesh_model::plan::{self, Plan, Role, Site};
use tribune_mesh_model::stream::Update;

use super::*;
use crate::messages::message;
use crate::{Inputs, of_proxy};

/// A listener whose routes lead to one cluster.
fn leading_to(cluster: &str) -> Snapshot {
    let mut snapshot = Snapshot::default();
    snapshot.add(
        cluster,
        message!(Cluster {
            name: cluster,
            eds_cluster_config: crate::messages::EdsConfig::default()
        })
        .into(),
    );
    snapshot.add(
        cluster,
        message!(Assignment {
            cluster_name: cluster
        })
        .packed()
        .into(),
    );
    snapshot.add("l", message!(Listener { name: "l" }).packed().into());
    let routes = message!(RouteTable { name: cluster }).packed().into();
    snapshot.add(
        "r",
        Resource {
            clusters: vec![cluster.to_owned()],
            ..routes
        },
    );
    snapshot
}

fn subscribe(session: &mut Session, kind: ResourceType, names: &[&str], known: &[&str]) {
    let subscribe = names.iter().map(ToString::to_string).collect();
    let known = known
        .iter()
        .map(|name| (name.to_string(), String::new()))
        .collect();
    session
        .receive(Request {
            kind: Some(kind),
            subscribe,
            known,
            ..Request::default()
        })
        .unwrap();
}

/// Answers the next responses, and describes them.
fn answer(session: &mut Session, snapshot: &Snapshot, rejection: Option<&str>) -> String {
    answer_at(session, snapshot, rejection, Duration::ZERO)
}

fn answer_at(
    session: &mut Session,
    snapshot: &Snapshot,
    rejection: Option<&str>,
    now: Duration,
) -> String {
    let mut words = Vec::new();
    for Response {
        kind,
        nonce,
        resources,
        removed,
    } in session.respond(snapshot, now)
    {
        words.push(kind.name());
        words.extend(resources.iter().map(|pair| format!("+{}", pair.0)));
        words.extend(removed.iter().map(|name| format!("-{name}")));
        let names = session
            .names(kind)
            .filter(|_| session.protocol != Protocol::Delta);
        let subscribe = names.cloned().collect();
        let rejection = rejection.map(str::to_owned);
        let request = Request {
            kind: Some(kind),
            nonce,
            subscribe,
            rejection,
            ..Request::default()
        };
        assert!(session.receive(request).unwrap().is_some());
    }
    words.join(" ")
}

/// An Envoy that has all of `leading_to("a")`, or had it on an earlier stream.
fn envoy(has_reconnected: bool) -> Session {
    let mut session = Session::new(Protocol::Delta);
    for (kind, name) in [
        (Clusters, "a"),
        (Endpoints, "a"),
        (Listeners, "l"),
        (Routes, "r"),
    ] {
        subscribe(
            &mut session,
            kind,
            (!kind.is_root()).then_some(name).as_slice(),
            has_reconnected.then_some(name).as_slice(),
        );
    }
    while !has_reconnected && !answer(&mut session, &leading_to("a"), None).is_empty() {}
    session
}

#[test]
fn a_route_moves_after_its_new_cluster_is_ready_and_before_the_old_one_goes() {
    let mut session = envoy(false);
    let new = leading_to("b");
    assert_eq!(answer(&mut session, &new, None), "clusters +b");
    assert_eq!(answer(&mut session, &new, None), "");
    subscribe(&mut session, Endpoints, &["b"], &[]);
    for expected in ["endpoints +b", "routes +r", ""] {
        assert_eq!(answer(&mut session, &new, None), expected);
    }
    // A retry of a request that is under way still finds the old cluster.
    assert_eq!(
        session.deadline(Duration::ZERO),
        Some(CLUSTER_REMOVAL_DELAY)
    );
    for expected in ["clusters -a", ""] {
        assert_eq!(
            answer_at(&mut session, &new, None, CLUSTER_REMOVAL_DELAY),
            expected
        );
    }
}

#[test]
fn a_route_does_not_move_to_a_returning_cluster_before_its_endpoints() {
    let mut session = envoy(false);
    let mut back = leading_to("b");
    assert_eq!(answer(&mut session, &back, None), "clusters +b");
    subscribe(&mut session, Endpoints, &["b"], &[]);
    let detour = leading_to("c");
    assert_eq!(
        answer(&mut session, &detour, None),
        "clusters +c endpoints +b"
    );
    subscribe(&mut session, Endpoints, &["c"], &[]);
    let Response { kind, nonce, .. } = session.respond(&detour, Duration::ZERO).remove(0);
    back.add(
        "b",
        message!(Assignment {
            cluster_name: "with instances"
        })
        .packed()
        .into(),
    );
    assert_eq!(answer(&mut session, &back, None), "");
    session
        .receive(Request {
            kind: Some(kind),
            nonce,
            ..Request::default()
        })
        .unwrap();
    for expected in ["endpoints +b", "routes +r"] {
        assert_eq!(answer(&mut session, &back, None), expected);
    }
}

#[test]
fn rejected_routes_keep_their_cluster_until_a_retry_succeeds() {
    let mut session = envoy(false);
    let new = leading_to("b");
    subscribe(&mut session, Endpoints, &["b"], &[]);
    answer(&mut session, &new, None);
    assert_eq!(answer(&mut session, &new, Some("no")), "routes +r");
    assert_eq!(answer(&mut session, &new, None), "");
    assert_eq!(
        Vec::from_iter(session.rejections()),
        [(Routes, &"no".to_owned())]
    );
    session.retry_rejected();
    for expected in ["routes +r", ""] {
        assert_eq!(
            answer_at(&mut session, &new, None, CLUSTER_REMOVAL_DELAY),
            expected
        );
    }
    assert_eq!(
        answer_at(&mut session, &new, None, CLUSTER_REMOVAL_DELAY * 2),
        "clusters -a"
    );
    assert_eq!(session.rejections().count(), 0);
}

#[test]
fn rejected_resources_go_again_one_by_one_and_then_their_fallback() {
    let mut session = envoy(false);
    let mut new = leading_to("a");
    let listener = |name: &str| Resource::from(message!(Listener { name }).packed());
    new.add(
        "bad",
        Resource {
            fallback: Some(listener("simple").into()),
            ..listener("bad")
        },
    );
    new.add("good", listener("good"));
    for (rejection, expected) in [
        (Some("no"), "+bad +good"),
        (Some("no"), "+bad"),
        (None, "+bad"),
        (None, "+good"),
    ] {
        assert_eq!(
            answer(&mut session, &new, rejection),
            format!("listeners {expected}")
        );
    }
    assert_eq!(
        (
            &*answer(&mut session, &new, None),
            session.rejections().count()
        ),
        ("", 1)
    );
}

#[test]
fn a_changed_cluster_is_followed_by_its_endpoints() {
    let mut new = leading_to("a");
    new.add(
        "a",
        message!(Cluster {
            name: "a",
            lb_policy: 1
        })
        .packed()
        .into(),
    );
    assert_eq!(
        answer(&mut envoy(false), &new, None),
        "clusters +a endpoints +a"
    );
}

#[test]
fn a_client_that_reconnects_keeps_what_the_agent_does_not_know() {
    let mut session = envoy(true);
    let mut unsure = leading_to("a");
    assert_eq!(answer(&mut session, &Snapshot::loading(), None), "");
    for body in [
        message!(Cluster { name: "a" }).packed(),
        message!(Assignment { cluster_name: "a" }).packed(),
    ] {
        unsure.add(
            "a",
            Resource {
                is_placeholder: true,
                ..body.into()
            },
        );
    }
    assert_eq!(
        answer(&mut session, &unsure, None),
        "clusters listeners +l routes +r"
    );
}

#[test]
fn a_client_that_does_not_answer_gets_no_further_versions() {
    let mut session = envoy(false);
    assert_eq!(
        ["b", "c", "d"].map(|name| session.respond(&leading_to(name), Duration::ZERO).len()),
        [1, 0, 0]
    );
}

#[test]
fn the_state_of_the_world_repeats_unchanged_clusters() {
    let mut session = Session::new(Protocol::StateOfTheWorld);
    let mut both = leading_to("a");
    both.extend(&leading_to("b"));
    for (names, expected) in [
        (&["a"][..], "clusters +a"),
        (&["a", "b"], "clusters +a +b"),
        (&[], ""),
    ] {
        subscribe(&mut session, Clusters, names, &[]);
        assert_eq!(answer(&mut session, &both, None), expected);
    }
}

#[test]
fn too_many_or_too_long_names_are_refused() {
    let many = (0..=NAMES_MAX).map(|number| number.to_string()).collect();
    for subscribe in [many, vec!["x".repeat(NAME_BYTES_MAX + 1)]] {
        let request = Request {
            kind: Some(Routes),
            subscribe,
            ..Request::default()
        };
        assert!(Session::new(Protocol::Delta).receive(request).is_err());
    }
}

proptest! {
    #[test]
    fn requests_are_read_whatever_parts_they_arrive_in(
        nonces in proptest::collection::vec("[ -~é]{0,150}", 0..8),
        size in 1..40_usize,
    ) {
        let request = |nonce: &String| message!(DeltaRequest { response_nonce: nonce });
        let frame = |nonce| crate::wire::frame(&prost::Message::encode_to_vec(&request(nonce)));
        let (mut received, mut read) = (BytesMut::new(), Vec::new());
        for part in Vec::from_iter(nonces.iter().flat_map(frame)).chunks(size) {
            received.extend_from_slice(part);
            while let Some(request) = Protocol::Delta.take_request(&mut received).unwrap() {
                read.push(request.nonce);
            }
        }
        prop_assert_eq!(read, nonces);
    }
}

#[test]
fn a_partial_snapshot_replaces_its_own_resources_and_removes_no_other() {
    let mut partial = Snapshot::default();
    partial.is_partial = true;
    partial.add("in", message!(Listener { name: "in" }).packed().into());
    let mut session = envoy(true);
    for expected in ["clusters listeners +in", ""] {
        assert_eq!(
            answer_at(&mut session, &partial, None, CLUSTER_REMOVAL_DELAY),
            expected
        );
    }
    assert!(session.has_accepted(&partial) && session.deadline(Duration::ZERO).is_none());
    let mut moved = Snapshot::default();
    moved.is_partial = true;
    moved.listener_prefixes = vec!["in".to_owned()];
    moved.add("in:2", message!(Listener { name: "in:2" }).packed().into());
    assert_eq!(answer(&mut session, &moved, None), "listeners +in:2 -in");
}

/// Returns what an Envoy that connects with `listeners` is sent after the agent's `updates`.
fn first_response(kind: ProxyKind, listeners: &[&str], updates: Vec<Update>) -> String {
    let mut session = Session::new(Protocol::Delta);
    subscribe(&mut session, Clusters, &[], &[]);
    subscribe(&mut session, Listeners, &[], listeners);
    let mut inputs = Inputs::new(false);
    inputs.proxy_kind = Some(kind);
    for update in updates {
        inputs.take(update, Duration::ZERO);
    }
    answer(&mut session, &of_proxy(&inputs), None)
}

/// A sidecar's plan, which cannot be sent until a certificate has arrived.
fn plan_without_certificate(is_draining: bool) -> Update {
    let mut plan = Plan {
        identities: vec!["web".to_owned()],
        ..Plan::default()
    };
    plan.set_draining(is_draining);
    Update::Plan(plan.into())
}

#[test]
fn a_deregistered_envoy_loses_its_incoming_listeners_before_its_configuration_arrives() {
    let sidecar = ["db:1", "exposed_path_up:2", "public_listener:3"];
    let closed = "listeners -exposed_path_up:2 -public_listener:3";
    for (updates, expected) in [
        (vec![], ""),
        (vec![Update::Unregistered], closed),
        (vec![plan_without_certificate(true)], closed),
        (
            vec![Update::Unregistered, plan_without_certificate(false)],
            "",
        ),
    ] {
        assert_eq!(
            first_response(ProxyKind::Sidecar, &sidecar, updates),
            expected
        );
    }

    for (kind, listeners, expected) in [
        (
            ProxyKind::IngressGateway,
            &["http:1"][..],
            "listeners -http:1",
        ),
        (
            ProxyKind::TerminatingGateway,
            &["default:1"],
            "listeners -default:1",
        ),
        // An Envoy that has just started goes on waiting for its configuration.
        (ProxyKind::Sidecar, &[], ""),
    ] {
        assert_eq!(
            first_response(kind, listeners, vec![Update::Unregistered]),
            expected
        );
    }
}

#[test]
fn a_deregistration_drains_the_plan_that_arrived_earlier() {
    let listener = |role, address: &str| plan::Listener {
        role,
        address: address.to_owned(),
        sites: vec![Site {
            service: "db".to_owned(),
            ..Site::default()
        }],
        ..plan::Listener::default()
    };
    let plan = Plan {
        listeners: vec![
            listener(Role::Upstream, "127.0.0.1:1"),
            listener(Role::Inbound, "127.0.0.1:2"),
        ],
        ..Plan::default()
    };
    let names = |inputs: &Inputs| -> Vec<String> {
        of_proxy(inputs).of(Listeners).keys().cloned().collect()
    };
    let mut inputs = Inputs::new(false);
    inputs.take(Update::Plan(plan.into()), Duration::ZERO);
    assert_eq!(
        names(&inputs),
        ["db:127.0.0.1:1", "public_listener:127.0.0.1:2"]
    );
    inputs.take(Update::Unregistered, Duration::ZERO);
    assert_eq!(names(&inputs), ["db:127.0.0.1:1"]);
}

#[test]
fn the_rejection_of_a_secret_ends_when_nothing_needs_it() {
    let mut session = envoy(false);
    let mut snapshot = leading_to("a");
    snapshot.add("s", message!(Secret { name: "s" }).packed().into());
    subscribe(&mut session, Secrets, &["s"], &[]);
    assert_eq!(
        answer(&mut session, &snapshot, Some("no such file")),
        "secrets +s"
    );
    assert!(!session.has_accepted(&snapshot));
    assert_eq!(answer(&mut session, &leading_to("a"), None), "");
    assert!(session.has_accepted(&leading_to("a")));
}

#[test]
fn a_rejected_secret_never_comes_twice_in_the_same_bytes() {
    let secret = |name: &str| Resource::from(message!(Secret { name }).packed());
    let mut session = envoy(false);
    let mut snapshot = leading_to("a");
    let respelled = Resource {
        version: secret("s").version,
        ..secret("./s")
    };
    snapshot.add(
        "s",
        Resource {
            respelled: Some(respelled.into()),
            ..secret("s")
        },
    );
    subscribe(&mut session, Secrets, &["s"], &[]);
    let missing = Some("no such file");
    for (expected, rejection) in [("s", None), ("./s", missing), ("s", missing), ("./s", None)] {
        assert_eq!(answer(&mut session, &snapshot, rejection), "secrets +s");
        let secrets = session.subscriptions.get(&Secrets).unwrap();
        let sent = secrets.held.get("s").unwrap().resource.as_ref().unwrap();
        assert_eq!(sent.body.value, secret(expected).body.value);
        session.retry_rejected();
    }
    assert_eq!(answer(&mut session, &snapshot, None), "");
}
