//! An agent that replaces another program on its node turns no passing check critical.

use super::*;
use crate::import::Import;

const WEB: &str = r#"{"Name":"web","Port":80,"Connect":{"SidecarService":{}},"Checks":[
    {"CheckID":"http","HTTP":"http://127.0.0.1:80/","Interval":"1h"},
    {"CheckID":"script","Args":["/bin/true"],"Interval":"3s"},
    {"CheckID":"remote","AliasNode":"node1","AliasService":"other"}]}"#;
const OTHER: &str = r#"{"Name":"other","Check":{"CheckID":"ttl","TTL":"1h"}}"#;

fn settings_with_files() -> Settings {
    let declared = declared(&[WEB, OTHER], &[]);
    Settings {
        declared,
        scripts: crate::Scripts::Enabled,
        ..settings(3)
    }
}

/// A catalog in which all checks pass, and a new agent that has not read it yet.
fn replaced() -> World {
    let mut world = World::with(settings_with_files(), Vec::new());
    world.target.listens.push(secs(0.0)..secs(1e9));
    world.ttl("ttl", "passing", "fine").unwrap();
    world.run_for(20.0);
    assert_eq!(failing(&world), [""; 0]);
    world.file = Import::default().merge(&[]).unwrap().file;
    crash(&mut world);
    world
}

fn crash(world: &mut World) {
    world.core = AgentCore::new(settings_with_files(), &world.file).unwrap();
    world.now = Duration::ZERO;
    world.agenda.clear();
}

fn failing(world: &World) -> Vec<String> {
    let rows = world.snapshot().checks.into_iter();
    rows.filter(|row| row.status != CheckStatus::Passing)
        .map(|row| row.id.to_string())
        .collect()
}

fn assert_passes_for(world: &mut World, span_ms: u32) {
    for _ in 0..span_ms {
        world.run_for(0.001);
        assert_eq!(failing(world), [""; 0], "at {:?}", world.now);
    }
}

#[test]
fn checks_begin_with_their_status_in_the_catalog() {
    let mut world = replaced();
    assert_passes_for(&mut world, 10_000);
    assert_eq!(
        world.status("ttl"),
        ("passing".to_owned(), "fine".to_owned())
    );
}

#[test]
fn a_crash_before_the_first_read_changes_nothing() {
    let mut world = replaced();
    world.faults.reads_fail = true;
    world.ttl("ttl", "passing", "").unwrap();
    world.run_for(0.5);
    crash(&mut world);
    world.faults.reads_fail = false;
    assert_passes_for(&mut world, 2000);
    assert!(
        !crate::restart_state::read(&world.file)
            .unwrap()
            .inherits_statuses
    );
}

#[test]
fn a_request_before_the_first_read_writes_no_critical_status() {
    let mut world = replaced();
    world.faults.reads_fail = true;
    world.cluster = Cluster::Refuses;
    world.run_for(0.1);
    world.cluster = Cluster::Accepts;
    world.register(r#"{"Name":"new"}"#).unwrap();
    assert_passes_for(&mut world, 100);
    world.faults.reads_fail = false;
    assert_passes_for(&mut world, 10_000);
    assert!(world.catalog_service("new").is_some());
}

#[test]
fn checks_that_the_token_cannot_read_run_before_the_first_write() {
    let mut world = replaced();
    world.faults.reads_take = secs(1e6);
    world.step(Input::Tick);
    let mut visible = world.snapshot();
    visible.checks.retain(|row| row.id.as_str() == "ttl");
    let earlier_writes = world.proposals;
    world.step(Input::Catalog(Box::new(visible)));
    assert_passes_for(&mut world, 1100);
    assert!(world.proposals > earlier_writes);
}

#[test]
fn a_probe_that_hangs_delays_writes_only_for_a_while() {
    let mut world = replaced();
    world.store = Store::default();
    world.target.fails_in = secs(60.0);
    world.target.listens.clear();
    world.run_for(9.0);
    assert!(world.catalog_service("web").is_none());
    world.run_for(2.0);
    assert_eq!(world.catalog_status("http"), "critical");
}

#[test]
fn a_service_that_has_died_is_critical_within_one_interval() {
    let mut world = replaced();
    world.target.listens.clear();
    world.run_for(3.1);
    assert_eq!(world.catalog_status("script"), "critical");
    world.run_for(5.0);
    assert_eq!(world.catalog_status("http"), "critical");
}
