//! The journal: restarts, torn writes, and the rewrite of a file that has grown.

use proptest::prelude::*;
use tribune_api::decode::parse::DEPTH_MAX;
use tribune_api::decode::{Unknown, decode};
use tribune_storage::DiskError;

use super::*;
use crate::RestoreError;

fn again(world: &World, wall_ms: u64) -> World {
    let settings = Settings {
        wall_ms_at_zero: wall_ms,
        ..settings(9)
    };
    World::with(settings, world.file.clone())
}

fn published(world: &World) -> (Vec<AgentService>, Vec<HealthCheck>) {
    let services = world
        .services
        .values()
        .map(|row| row.as_ref().clone())
        .collect();
    (
        services,
        world
            .checks
            .values()
            .map(|row| row.as_ref().clone())
            .collect(),
    )
}

#[test]
fn registrations_and_states_survive_a_restart() {
    let mut world = World::new();
    world.register(
        r#"{"ID":"web1","Name":"web","Port":80,"Tags":["a"],"Meta":{"k":"v"},"Address":"10.0.0.1",
        "Checks":[{"TTL":"60s","CheckID":"t"},{"TCP":"127.0.0.1:1","Interval":"5s","CheckID":"p"}],
        "Connect":{"SidecarService":{}}}"#,
    ).unwrap();
    world.register(r#"{"Name":"gone"}"#).unwrap();
    world.deregister("gone").unwrap();
    world
        .register_check(r#"{"ID":"n","Name":"n","TTL":"1h"}"#)
        .unwrap();
    world.ttl("t", "warning", "so so").unwrap();
    world.ttl("n", "passing", "fine").unwrap();
    world.maintain(Some("web1"), true, "work");
    world.run_for(20.0);
    let mut back = again(&world, 20_000);
    // The output of probes is not saved: the next run returns it again.
    let (services, mut checks) = published(&world);
    for check in &mut checks {
        check.output = check.output.replace("connection refused", "");
    }
    assert_eq!(published(&back), (services, checks));
    // The TTL check was updated at the start: 40 of its 60 seconds are left.
    back.run_for(38.0);
    assert_eq!(back.status("t").0, "warning");
    back.run_for(5.0);
    assert_eq!(back.status("t").0, "critical");
    assert_eq!(back.status("n"), ("passing".into(), "fine".into()));
    assert!(back.catalog_service("web1-sidecar-proxy").is_some());
    back.deregister("web1").unwrap();
    assert!(back.services.is_empty());
}

#[test]
fn the_deepest_accepted_registration_survives_a_restart() {
    let mut world = World::new();
    let body = |depth| {
        let open = r#"{"a":"#.repeat(depth);
        let close = "}".repeat(depth);
        let proxy = format!(r#"{{"DestinationServiceName":"web","Config":{open}1{close}}}"#);
        format!(r#"{{"Name":"p","Kind":"connect-proxy","Port":80,"Proxy":{proxy}}}"#)
    };
    let accepted = |depth: &usize| decode(body(*depth).as_bytes(), Unknown::Refuse).ok();
    let deepest: ServiceDefinition = (1..=DEPTH_MAX).rev().find_map(|n| accepted(&n)).unwrap();
    let definition = Box::new(deepest);
    world
        .request(Request::RegisterService {
            definition,
            replace_existing_checks: false,
        })
        .unwrap();
    world.register(r#"{"Name":"next"}"#).unwrap();
    world.run_for(5.0);
    assert_eq!(published(&again(&world, 5_000)), published(&world));
}

#[test]
fn a_ttl_can_expire_while_the_agent_is_down() {
    let mut world = World::new();
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"60s"}"#)
        .unwrap();
    world.ttl("t", "passing", "").unwrap();
    world.run_for(10.0);
    let mut back = again(&world, 3_600_000);
    back.run_for(0.1);
    assert_eq!(back.status("t"), ("critical".into(), "TTL expired".into()));
}

#[test]
fn the_state_of_a_declared_check_is_saved_but_not_its_definition() {
    let mut world = World::new();
    let body = r#"{"Name":"s","Check":{"TTL":"1h","CheckID":"t"}}"#;
    world.declare(&[body], &[]).unwrap();
    world.ttl("t", "passing", "fine").unwrap();
    world.run_for(5.0);
    let mut back = again(&world, 5_000);
    assert!(back.services.is_empty());
    back.declare(&[body], &[]).unwrap();
    assert_eq!(back.status("t"), ("passing".into(), "fine".into()));
}

#[test]
fn a_torn_last_line_is_ignored_and_other_damage_is_an_error() {
    let mut world = World::new();
    for name in ["a", "b", "c"] {
        world.register(&format!(r#"{{"Name":"{name}"}}"#)).unwrap();
    }
    world.run_for(5.0);
    let whole = world.file.clone();
    let torn = &whole[..whole.len() - 3];
    let mut back = World::with(settings(1), torn.to_vec());
    assert_eq!(back.services.len(), 2);
    // The next save replaces the file, so that the torn line does not remain.
    back.register(r#"{"Name":"d"}"#).unwrap();
    assert_eq!(
        World::with(settings(1), back.file.clone()).services.len(),
        3
    );
    let mut damaged = whole.clone();
    let second = whole.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    damaged[second] = b'#';
    let error = AgentCore::new(settings(1), &damaged).unwrap_err();
    assert!(
        matches!(error, RestoreError::Line { line: 2, .. }),
        "{error}"
    );
    let newer = b"{\"Registrations\":3}\n";
    assert_eq!(
        AgentCore::new(settings(1), newer).unwrap_err(),
        RestoreError::Format(3)
    );
}

#[test]
fn only_damage_to_the_last_save_is_ignored() {
    let mut world = World::new();
    world.register(r#"{"Name":"a"}"#).unwrap();
    world.run_for(5.0);
    let before = world.file.len();
    let body = r#"{"Name":"b","Checks":[{"TTL":"1h","CheckID":"x"},{"TTL":"1h","CheckID":"y"}]}"#;
    world.register(body).unwrap();
    let last = world.file.len();
    for at in before..last {
        // A sector in the middle is lost, later ones are written.
        let mut torn = world.file.clone();
        let end = torn.len().min(at + 40);
        torn[at..end].fill(0);
        let back = World::with(settings(1), torn);
        assert!(back.services.contains_key("a"), "torn at {at}");
    }
    world.register(r#"{"Name":"c"}"#).unwrap();
    let mut damaged = world.file.clone();
    damaged[before + 30..before + 40].fill(0);
    assert!(AgentCore::new(settings(1), &damaged).is_err());
}

#[test]
fn a_check_does_not_inherit_the_state_of_an_interrupted_removal() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"s","Check":{"TTL":"1h","CheckID":"t"}}"#)
        .unwrap();
    world.ttl("t", "passing", "well").unwrap();
    world.run_for(5.0);
    world.deregister("s").unwrap();
    let text = String::from_utf8(world.file.clone()).unwrap();
    let cut = text.find("{\"CheckGone\"").unwrap();
    world.file.truncate(cut);
    let mut back = again(&world, 5_000);
    assert!(back.services.is_empty() && back.checks.is_empty());
    back.register(r#"{"Name":"s","Check":{"TTL":"1h","CheckID":"t"}}"#)
        .unwrap();
    assert_eq!(back.status("t"), ("critical".into(), String::new()));
}

#[test]
#[ignore = "a load test: needs ten seconds in a debug build"]
fn a_file_that_has_grown_is_rewritten() {
    let mut world = World::new();
    let padding = "x".repeat(400);
    for at in 0..20_000 {
        let body = format!(
            r#"{{"Name":"s","Port":{},"Meta":{{"k":"{padding}"}}}}"#,
            at % 60_000 + 1
        );
        world.register(&body).unwrap();
    }
    assert!(world.file.len() < 1_100_000, "{}", world.file.len());
    assert_eq!(
        World::with(settings(1), world.file.clone()).services["s"].port,
        20_000
    );
}

/// A service of about 16 kB, with a check of the same size.
fn large_service(number: usize) -> String {
    let padding = "x".repeat(500);
    let meta = (0..32)
        .map(|key| format!(r#""k{key}":"{padding}""#))
        .collect::<Vec<_>>()
        .join(",");
    let check = format!(r#"{{"TTL":"1h","Notes":"{}"}}"#, padding.repeat(32));
    format!(r#"{{"Name":"s{number}","Meta":{{{meta}}},"Check":{check}}}"#)
}

#[test]
fn a_file_that_only_gains_registrations_is_not_rewritten() {
    let mut world = World::new();
    world.register(r#"{"Name":"first"}"#).unwrap();
    // A rewrite would drop this line.
    world.deregister("first").unwrap();
    let before = world.file.clone();
    for number in 0..50 {
        world.register(&large_service(number)).unwrap();
    }
    assert!(world.file.len() > 1_500_000, "{}", world.file.len());
    assert!(world.file.starts_with(&before));
    assert_eq!(again(&world, 0).services.len(), 50);
}

#[test]
fn a_file_stays_small_while_registrations_come_and_go() {
    let mut world = World::new();
    for number in 0..50 {
        world.register(&large_service(number)).unwrap();
        world.deregister(&format!("s{number}")).unwrap();
        assert!(world.file.len() < 1_250_000, "{}", world.file.len());
    }
}

#[test]
fn unsaved_changes_can_be_saved_at_shutdown() {
    let mut world = World::new();
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"1h"}"#)
        .unwrap();
    world.run_for(5.0);
    assert_eq!(crate::restart_state::unsaved(&world.core.state), None);
    world.ttl("t", "passing", "fine").unwrap();
    let Some(Save::Replace(bytes)) = world.core.stop(None) else {
        panic!("nothing to save")
    };
    let back = World::with(settings(1), bytes);
    assert_eq!(back.status("t"), ("passing".into(), "fine".into()));
}

#[test]
fn a_stop_saves_only_what_the_save_under_way_has_not_written() {
    let ids = |saved, ids: &[&str]| {
        let mut core = AgentCore::new(settings(1), b"").unwrap();
        for (number, id) in (1..).zip(ids) {
            let definition = Box::new(parse(&format!(r#"{{"Name":"{id}"}}"#)));
            let request = Request::RegisterService {
                definition,
                replace_existing_checks: false,
            };
            core.step(
                Duration::ZERO,
                Input::Request(RequestId(number), Box::new(request)),
            );
        }
        let Save::Replace(bytes) = core.stop(Some(saved))? else {
            panic!("a part of the file")
        };
        Some(
            World::with(settings(2), bytes)
                .services
                .into_keys()
                .collect::<Vec<_>>()
                .concat(),
        )
    };
    assert_eq!(ids(Ok(()), &["a"]), None);
    assert_eq!(ids(Err(DiskError::Full), &["a"]).as_deref(), Some("a"));
    assert_eq!(ids(Ok(()), &["a", "b"]).as_deref(), Some("ab"));
}

#[test]
fn a_stop_saves_states_whose_save_has_failed() {
    let mut world = World::new();
    world
        .register_check(r#"{"ID":"t","Name":"n","TTL":"1h"}"#)
        .unwrap();
    world.run_for(5.0);
    world.ttl("t", "passing", "fine").unwrap();
    let effects = world.core.step(world.now + secs(1.0), Input::Tick);
    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Persist(_))),
        "{effects:?}"
    );
    let last = world.core.stop(Some(Err(DiskError::Full)));
    let Some(Save::Replace(bytes)) = last else {
        panic!("the state is lost")
    };
    assert_eq!(
        World::with(settings(1), bytes).status("t"),
        ("passing".into(), "fine".into())
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_bytes_are_read_or_refused(bytes: Vec<u8>, tail: Vec<u8>) {
        let _ = AgentCore::new(settings(1), &bytes);
        let mut file = b"{\"Registrations\":1}\n".to_vec();
        file.extend(tail);
        let _ = AgentCore::new(settings(1), &file);
    }

    #[test]
    fn every_prefix_of_the_file_can_be_read(
        ids in prop::collection::vec((0u8..4, any::<bool>()), 1..20),
        cut: prop::sample::Index,
    ) {
        let mut world = World::new();
        for (id, comes) in ids {
            let name = format!("s{id}");
            if comes {
                let body = format!(r#"{{"Name":"{name}","Check":{{"TTL":"1h"}}}}"#);
                world.register(&body).unwrap();
            } else {
                let _ = world.deregister(&name);
            }
        }
        let length = cut.index(world.file.len() + 1);
        prop_assert!(AgentCore::new(settings(1), &world.file[..length]).is_ok());
        prop_assert_eq!(published(&again(&world, 0)).0, published(&world).0);
    }
}
