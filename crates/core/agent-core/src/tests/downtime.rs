//! Saved check results count after a quick restart, but not after a long stop or a reboot.

use proptest::prelude::*;

use super::*;
use crate::import::Import;
use crate::{Downtime, Heartbeat};

const DECLARED: &str = r#"{"Name":"db","Check":
    {"CheckID":"declared","TCP":"127.0.0.1:1","Interval":"1h"}}"#;
const REQUESTED: &str = r#"{"Name":"web","Checks":[
    {"CheckID":"probe","TCP":"127.0.0.1:1","Interval":"1h","Status":"passing"},
    {"CheckID":"ttl","TTL":"1h","Status":"passing"},
    {"CheckID":"alias","AliasService":"db"}]}"#;
const DAY_S: u64 = 86_400;

fn heartbeat(unix_s: u64, uptime_s: u64) -> Heartbeat {
    Heartbeat {
        unix_time: Duration::from_secs(unix_s),
        uptime: Duration::from_secs(uptime_s),
    }
}

/// An agent whose checks all pass.
fn healthy() -> World {
    let mut world = World::new();
    world.target.listens.push(secs(0.0)..secs(1e9));
    world.declare(&[DECLARED], &[]).unwrap();
    world.register(REQUESTED).unwrap();
    world.run_for(20.0);
    assert_eq!(passing(&world), ["alias", "declared", "probe", "ttl"]);
    world
}

/// Starts the agent again, and lets it write to the catalog. No probe has run yet.
fn start_after(world: &mut World, downtime: Downtime) {
    let settings = Settings {
        declared: declared(&[DECLARED], &[]),
        ..settings(9)
    };
    world.core = AgentCore::after_downtime(settings, &world.file, downtime).unwrap();
    world.now = Duration::ZERO;
    world.agenda.clear();
    world.probes.clear();
    world.step(Input::Tick);
    world.run_for(0.1);
    assert!(world.probes.is_empty());
}

/// The checks that pass in the catalog.
fn passing(world: &World) -> Vec<&str> {
    let ids = world.checks.keys().map(String::as_str);
    ids.filter(|id| world.catalog_status(id) == "passing")
        .collect()
}

#[test]
fn a_quick_restart_keeps_every_result() {
    let mut world = healthy();
    start_after(&mut world, Downtime::Brief);
    assert_eq!(passing(&world), ["alias", "declared", "probe", "ttl"]);
}

#[test]
fn a_long_stop_keeps_only_the_reports_of_ttl_checks() {
    let mut world = healthy();
    start_after(&mut world, Downtime::Long);
    assert_eq!(passing(&world), ["ttl"]);
}

#[test]
fn after_a_reboot_a_check_passes_only_once_it_has_a_new_result() {
    let mut world = healthy();
    start_after(&mut world, Downtime::Reboot);
    assert_eq!(passing(&world), [""; 0]);
    world.run_for(10.0);
    assert_eq!(passing(&world), ["alias", "declared", "probe"]);
}

#[test]
fn maintenance_survives_a_reboot() {
    let mut world = healthy();
    world.maintain(Some("web"), true, "new disk");
    start_after(&mut world, Downtime::Reboot);
    world.run_for(10.0);
    assert_eq!(world.catalog_status("_service_maintenance:web"), "critical");
    assert_eq!(world.checks["_service_maintenance:web"].notes, "new disk");
}

#[test]
fn a_drain_stays_a_warning_after_a_reboot() {
    let mut world = healthy();
    let drain = r#"{"ID":"_service_drain:web","Name":"drain","ServiceID":"web","TTL":"1000h",
        "Status":"warning"}"#;
    world.register_check(drain).unwrap();
    start_after(&mut world, Downtime::Reboot);
    assert_eq!(world.catalog_status("_service_drain:web"), "warning");
}

#[test]
fn statuses_are_not_inherited_from_the_catalog_after_a_reboot() {
    let mut world = healthy();
    world.file = Import::default().merge(&world.file).unwrap().file;
    start_after(&mut world, Downtime::Reboot);
    assert_eq!(passing(&world), [""; 0]);
}

#[test]
fn no_heartbeat_vouches_for_a_file_that_still_has_old_results() {
    let mut world = healthy();
    start_after(&mut world, Downtime::Brief);
    assert!(world.core.may_write_heartbeat());

    let settings = Settings {
        declared: declared(&[DECLARED], &[]),
        ..settings(9)
    };
    let core = AgentCore::after_downtime(settings, &world.file, Downtime::Reboot).unwrap();
    assert!(!core.may_write_heartbeat());

    start_after(&mut world, Downtime::Reboot);
    assert!(world.core.may_write_heartbeat());
    start_after(&mut world, Downtime::Brief);
    assert_eq!(passing(&world), [""; 0]);
}

#[test]
fn the_clocks_tell_a_restart_from_a_reboot() {
    let start = 1000 * DAY_S;
    let last = heartbeat(start, 10 * DAY_S);
    for (now, expected) in [
        (heartbeat(start + 60, 10 * DAY_S + 60), Downtime::Brief),
        (heartbeat(start + 61, 10 * DAY_S + 61), Downtime::Long),
        // The wall clock was set back, or stood still, while the agent was stopped.
        (heartbeat(start - 3600, 10 * DAY_S + 5), Downtime::Long),
        (heartbeat(start + 5, 11 * DAY_S), Downtime::Long),
        // A virtual machine boots within seconds.
        (heartbeat(start + 15, 5), Downtime::Reboot),
        // The agent stayed stopped for longer than the machine had been running before.
        (heartbeat(start + 12 * DAY_S, 11 * DAY_S), Downtime::Reboot),
    ] {
        assert_eq!(Downtime::between(last, now), expected, "{now:?}");
    }
}

#[test]
fn a_program_without_heartbeats_is_trusted_only_if_it_ran_since_the_boot() {
    let now = heartbeat(1000 * DAY_S, 10 * DAY_S);
    for (last_write_day, expected) in [(991, Downtime::Brief), (989, Downtime::Reboot)] {
        let last = Heartbeat::assumed(Duration::from_secs(last_write_day * DAY_S), now);
        assert_eq!(Downtime::between(last, now), expected);
    }
}

proptest! {
    #[test]
    fn a_heartbeat_is_read_whole_or_not_at_all(
        unix_ms: u64,
        uptime_ms: u64,
        cut: prop::sample::Index,
    ) {
        let written = Heartbeat {
            unix_time: Duration::from_millis(unix_ms),
            uptime: Duration::from_millis(uptime_ms),
        };
        let bytes = written.encode().into_bytes();
        prop_assert_eq!(bytes.len(), heartbeat(0, 0).encode().len());
        prop_assert_eq!(Heartbeat::decode(&bytes), Some(written));
        prop_assert_eq!(Heartbeat::decode(&bytes[..cut.index(bytes.len())]), None);
    }
}
