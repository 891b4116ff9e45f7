//! Deployments and restarts raise no alarm, but a check that stays critical does.

use tribune_api::messages::{SERVICE_DRAIN_CHECK, SERVICE_MAINTENANCE_CHECK};
use tribune_diagnosis::facts::ServerHealth;
use tribune_outcomes::{Cause, Part};

use super::*;

/// A check that an agent runs every ten seconds.
fn agent_check(id: &str, kind: &str, status: &str, output: &str) -> CheckRow {
    CheckRow {
        kind: kind.into(),
        interval: "10s".into(),
        output: output.to_owned(),
        ..check(id, status)
    }
}

fn set_web(world: &mut World, node: &str, status: &str, output: &str) {
    world.register(
        node,
        Some(instance("web")),
        agent_check("web", "http", status, output),
    );
}

#[test]
fn a_check_without_a_first_result_is_a_problem_only_after_a_while() {
    for kind in ["http", "ttl"] {
        let mut world = World::formed();
        world.register(
            "n1",
            Some(instance("web")),
            agent_check("web", kind, "critical", ""),
        );
        world.register("n2", None, agent_check("disk", kind, "critical", ""));
        world.now_ms += 14_000;
        world.expect(&[]);
        world.now_ms += 1000;
        let problem = world.expect(&[
            "critical: A check of the node n2 fails.",
            "critical: web has no healthy instance.",
        ]);
        assert_eq!(problem.reason, Reason::CheckWithoutResult);
    }
}

#[test]
fn a_new_application_may_start_after_its_first_probe_but_its_own_word_counts_at_once() {
    let mut world = World::formed();
    set_web(&mut world, "n1", "critical", "connection refused");
    world.expect(&[]);
    world.register(
        "n1",
        Some(instance("db")),
        agent_check("db", "ttl", "critical", "no disk"),
    );
    world.expect(&["critical: db has no healthy instance."]);
}

/// Replaces the instance of `web` on n1 with a new one, and lets ten seconds pass.
fn start_web_again(world: &mut World) -> usize {
    world.remove_node("n1");
    world.diagnose();
    set_web(world, "n1", "critical", "connection refused");
    world.diagnose();
    world.now_ms += 10_000;
    world.diagnose().total
}

#[test]
fn a_service_in_a_crash_loop_gets_the_time_to_start_only_once() {
    let mut world = World::formed();
    let totals = [(); 9].map(|()| start_web_again(&mut world));
    assert_eq!(totals, [0, 1, 1, 1, 1, 1, 1, 1, 1]);
    world.expect(&["critical: web has no healthy instance."]);

    set_web(&mut world, "n1", "passing", "ok");
    world.expect(&[]);
    assert_eq!(start_web_again(&mut world), 0);
}

#[test]
fn a_service_that_was_gone_for_a_minute_gets_the_time_to_start_again() {
    let mut world = World::formed();
    start_web_again(&mut world);
    world.remove_node("n1");
    world.now_ms += 60_000;
    assert_eq!(start_web_again(&mut world), 0);
}

#[test]
fn a_long_deployment_is_quiet_while_an_instance_serves() {
    let mut world = World::formed();
    set_web(&mut world, "n2", "passing", "ok");
    assert_eq!([(); 4].map(|()| start_web_again(&mut world)), [0; 4]);
}

#[test]
fn a_sidecar_in_a_crash_loop_is_not_taken_for_a_restart() {
    let mut world = World::formed();
    let totals = [(); 5].map(|()| {
        world.remove_node("n1");
        world.set_instance("n1", "db", "passing");
        world.diagnose();
        let listens = agent_check("db:1", "tcp", "critical", "connection refused");
        world.register("n1", Some(sidecar("db")), listens);
        world.now_ms += 4000;
        world.diagnose().total
    });
    assert_eq!(totals, [0, 0, 0, 1, 1]);
}

#[test]
fn a_new_instance_neither_hides_nor_adds_to_a_real_failure() {
    let mut world = World::formed();
    world.set_instance("n1", "web", "passing");
    world.set_instance("n2", "web", "critical");
    set_web(&mut world, "n3", "critical", "");
    world.expect(&["warning: web: 1 of 3 instances does not pass."]);
}

#[test]
fn a_restart_is_quiet_while_another_instance_serves() {
    let mut world = World::formed();
    set_web(&mut world, "n1", "passing", "ok");
    set_web(&mut world, "n2", "passing", "ok");
    set_web(&mut world, "n1", "critical", "connection refused");
    world.now_ms += 14_000;
    world.expect(&[]);
    world.now_ms += 1000;
    world.expect(&["warning: web: 1 of 2 instances does not pass."]);
}

#[test]
fn the_failure_of_the_last_instance_is_reported_at_once() {
    let mut world = World::formed();
    set_web(&mut world, "n1", "passing", "ok");
    set_web(&mut world, "n1", "critical", "connection refused");
    world.expect(&["critical: web has no healthy instance."]);
}

#[test]
fn a_sidecar_may_take_a_moment_to_start_and_to_restart() {
    let mut world = World::formed();
    world.set_instance("n1", "db", "passing");
    let set_sidecar = |world: &mut World, status| {
        world.register(
            "n1",
            Some(sidecar("db")),
            agent_check("db:1", "tcp", status, "text"),
        );
    };
    set_sidecar(&mut world, "critical");
    world.now_ms += 14_000;
    world.expect(&[]);
    set_sidecar(&mut world, "passing");
    set_sidecar(&mut world, "critical");
    world.now_ms += 4000;
    world.expect(&[]);
    world.now_ms += 1000;
    world.expect(&["critical: db has no healthy sidecar."]);
}

#[test]
fn a_starting_instance_is_a_problem_as_soon_as_requests_fail_because_of_it() {
    let mut world = World::formed();
    set_web(&mut world, "n1", "critical", "");
    world.report("n2", Part::Route, "web", Cause::NoInstance);
    world.expect(&["critical: web has no healthy instance."]);
}

/// Makes a cluster of three healthy servers, of which the first then stops answering.
fn world_with_stopped_server() -> World {
    let server = |name: &str| ServerHealth {
        name: name.to_owned(),
        is_voter: true,
        is_alive: true,
        is_healthy: true,
        missing_entries: 0,
    };
    let mut world = World::formed();
    world.leader.servers = Ok(["s1", "s2", "s3"].map(server).into());
    world.expect(&[]);
    let stopped = first_server(&mut world);
    stopped.is_alive = false;
    stopped.is_healthy = false;
    world.expect(&[]);
    world
}

fn first_server(world: &mut World) -> &mut ServerHealth {
    world.leader.servers.as_mut().unwrap().first_mut().unwrap()
}

#[test]
fn a_server_has_a_few_seconds_to_restart_and_catch_up() {
    let mut world = world_with_stopped_server();
    world.now_ms += 7000;
    first_server(&mut world).is_alive = true;
    world.expect(&[]);
    world.now_ms += 1000;
    world.expect(&["critical: The server s1 is not healthy."]);
}

#[test]
fn a_server_that_gossip_has_lost_is_reported_at_once() {
    let mut world = world_with_stopped_server();
    world.set_node("s1", "serfHealth", "critical");
    world.expect(&["critical: The server s1 is not healthy."]);
}

/// Fails the check of `web` on n1 for some time, and diagnoses the cluster during and after that.
fn restart_web(world: &mut World, down_ms: u64) -> usize {
    set_web(world, "n1", "critical", "connection refused");
    world.now_ms += down_ms;
    world.diagnose();
    set_web(world, "n1", "passing", "ok");
    world.now_ms += 5000;
    world.diagnose().total
}

fn world_with_two_instances() -> World {
    let mut world = World::formed();
    set_web(&mut world, "n1", "passing", "ok");
    set_web(&mut world, "n2", "passing", "ok");
    world
}

#[test]
fn a_few_restarts_are_not_flapping_but_many_are() {
    let mut world = world_with_two_instances();
    let totals = [(); 6].map(|()| restart_web(&mut world, 2000));
    assert_eq!(totals, [0, 0, 0, 0, 0, 1]);
    world.expect(&[r#"warning: The check "web" of web on n1 is flapping."#]);

    // The next failure is not taken for a restart either.
    set_web(&mut world, "n1", "critical", "connection refused");
    assert!(
        world
            .expect(&["warning: web: 1 of 2 instances does not pass."])
            .is_flapping
    );
}

#[test]
fn two_outages_are_not_flapping_once_they_are_repaired() {
    let mut world = world_with_two_instances();
    assert_eq!(restart_web(&mut world, 30_000), 0);
    world.now_ms += 400_000;
    assert_eq!(restart_web(&mut world, 16_000), 0);
}

#[test]
fn a_check_that_has_not_run_since_its_agent_restarted_has_not_failed() {
    for (kind, total_at_once) in [("http", 0), ("ttl", 1), ("script", 1)] {
        let mut world = World::formed();
        for (status, output) in [("passing", "fine"), ("critical", "")] {
            let check = agent_check("web", kind, status, output);
            world.register("n1", Some(instance("web")), check);
        }
        assert_eq!(world.diagnose().total, total_at_once, "{kind}");
        world.now_ms += 15_000;
        world.expect(&["critical: web has no healthy instance."]);
    }
}

#[test]
fn a_new_instance_may_take_minutes_to_start_while_another_serves() {
    let mut world = World::formed();
    set_web(&mut world, "n1", "passing", "ok");
    set_web(&mut world, "n2", "critical", "connection refused");
    world.now_ms += 299_000;
    world.expect(&[]);
    world.now_ms += 1000;
    world.expect(&["warning: web: 1 of 2 instances does not pass."]);
}

#[test]
fn a_deployment_may_take_an_instance_out_of_use_for_minutes_while_another_serves() {
    for (prefix, status, id) in [
        (
            SERVICE_MAINTENANCE_CHECK,
            "critical",
            "service-maintenance/web",
        ),
        (SERVICE_DRAIN_CHECK, "critical", "service-drained/web"),
        (SERVICE_DRAIN_CHECK, "warning", "service-drained/web"),
    ] {
        let mut world = world_with_two_instances();
        let planned = check(&format!("{prefix}web"), status);
        world.register("n1", Some(instance("web")), planned);
        world.expect(&[]);
        set_web(&mut world, "n1", "critical", "connection refused");
        world.now_ms += 299_000;
        world.expect(&[]);
        set_web(&mut world, "n1", "passing", "ok");
        world.now_ms += 1000;
        assert_eq!(world.ids(), [id]);
    }
}

#[test]
fn the_maintenance_of_the_last_usable_instance_is_reported_at_once() {
    let mut world = world_with_two_instances();
    let planned = check(&format!("{SERVICE_MAINTENANCE_CHECK}web"), "critical");
    world.register("n1", Some(instance("web")), planned);
    world.remove_node("n2");
    assert_eq!(world.ids(), ["service-maintenance/web"]);
}
