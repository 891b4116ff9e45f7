//! Flap damping: changes are always counted, and checks are held only if the settings enable it.

use tribune_api::duration::GoDuration;

use super::*;
use crate::FlapSettings;

fn damping() -> Settings {
    Settings {
        flap: Some(FlapSettings::DEFAULT),
        ..settings(7)
    }
}

fn flapping(settings: Settings) -> World {
    let mut world = World::with(settings, Vec::new());
    world
        .register(r#"{"Name":"s","Check":{"TTL":"1h","CheckID":"t"}}"#)
        .unwrap();
    for status in ["passing", "critical", "passing", "critical"] {
        world.ttl("t", status, status).unwrap();
        world.run_for(2.0);
    }
    world
}

#[test]
fn without_flap_damping_changes_are_counted_and_no_check_is_held() {
    let mut world = flapping(settings(7));
    world.ttl("t", "passing", "well").unwrap();
    let runs = world.runs("t");
    // The first result is not a transition.
    assert_eq!(
        (runs.results, runs.transitions, runs.damped_for),
        (5, 4, GoDuration::ZERO)
    );
    assert_eq!(world.catalog_status("t"), "passing");
}

#[test]
fn a_flapping_check_is_held_at_its_worse_status() {
    let mut world = flapping(damping());
    world.ttl("t", "passing", "well").unwrap();
    assert_eq!(world.status("t"), ("critical".into(), "well".into()));
    assert_eq!(world.catalog_status("t"), "critical");
    assert_eq!(
        world.core.state.checks.by_id().get("t").unwrap().judged,
        CheckStatus::Passing
    );
    let damped_for = world.runs("t").damped_for.to_std();
    assert!(
        damped_for > secs(60.0) && damped_for < secs(180.0),
        "{damped_for:?}"
    );
    let held = world
        .notes
        .iter()
        .filter(|(_, note)| matches!(note, Note::Held { .. }))
        .count();
    assert_eq!(held, 1);
    // Once it has been stable for that long, it is released, also in the catalog.
    world.run_to(world.now + damped_for - secs(0.5));
    assert_eq!(world.catalog_status("t"), "critical");
    world.run_for(1.0);
    assert_eq!(world.catalog_status("t"), "passing");
    assert_eq!(world.runs("t").damped_for, GoDuration::ZERO);
    assert!(
        world
            .notes
            .iter()
            .any(|(_, note)| matches!(note, Note::Released { .. }))
    );
}

#[test]
fn a_held_check_that_changes_again_is_held_longer_up_to_the_ceiling() {
    let mut world = flapping(damping());
    for _ in 0..50 {
        world.ttl("t", "passing", "").unwrap();
        world.ttl("t", "critical", "").unwrap();
    }
    let damped_for = world.runs("t").damped_for.to_std();
    assert!(
        (secs(179.0)..=secs(180.0)).contains(&damped_for),
        "{damped_for:?}"
    );
    world.ttl("t", "passing", "").unwrap();
    world.run_for(179.0);
    assert_eq!(world.catalog_status("t"), "critical");
    world.run_for(2.0);
    assert_eq!(world.catalog_status("t"), "passing");
}

#[test]
fn a_held_check_whose_results_pass_does_not_remove_its_service() {
    let settings = damping();
    let mut world = World::with(settings, Vec::new());
    let body = r#"{"Name":"s","Check":{"TTL":"1h","CheckID":"t",
        "DeregisterCriticalServiceAfter":"20s"}}"#;
    world.register(body).unwrap();
    for _ in 0..10 {
        world.ttl("t", "critical", "").unwrap();
        world.ttl("t", "passing", "").unwrap();
    }
    assert_eq!(world.catalog_status("t"), "critical");
    world.run_for(100.0);
    assert!(world.catalog_service("s").is_some());
    world.ttl("t", "critical", "").unwrap();
    world.run_for(21.0);
    assert!(world.catalog_service("s").is_none());
}
