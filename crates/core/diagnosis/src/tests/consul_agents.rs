//! The problems during and after a move from Consul.

use tribune_state::Command;
use tribune_state::system::{Mode, SystemCommand};

use super::World;

#[test]
fn a_standby_is_critical_once_no_cluster_serves() {
    let mut world = World::formed();
    world.write(Command::System(SystemCommand::Mode(Mode::Withdrawn)));
    world.consul.living_servers.insert("old1".to_owned());
    let problem = world.expect(&["warning: This cluster is in standby, and accepts no writes."]);
    assert_eq!(problem.cause, "the gossip pool has living servers of Consul: old1");
    let for_others = world.diagnose_with(&[]).problems;
    assert_eq!(for_others[0].cause, "the gossip pool has living servers of Consul");
    world.consul.living_servers.clear();
    let problem = world.expect(&["critical: This cluster is in standby, and accepts no writes."]);
    assert!(problem.cause.ends_with("`tribune operator mode -set=serving`"), "{}", problem.cause);
    world.consul.has_failed_servers = true;
    let problem = world.expect(&["critical: This cluster is in standby, and accepts no writes."]);
    assert!(problem.cause.ends_with("start them"), "{}", problem.cause);
}

#[test]
fn only_a_standby_without_data_is_told_to_restore_a_backup() {
    for (mode, awaits_data) in
        [(Mode::Withdrawn, true), (Mode::Withdrawn, false), (Mode::Standby, false)]
    {
        let mut world = World::formed();
        world.write(Command::System(SystemCommand::Mode(mode)));
        world.consul.awaits_data = awaits_data;
        let problem =
            world.expect(&["critical: This cluster is in standby, and accepts no writes."]);
        assert_eq!(problem.next_step.contains("restore a backup"), awaits_data, "{problem:?}");
        assert!(!problem.cause.contains("restore"), "{problem:?}");
    }
}

#[test]
fn consul_agents_are_a_problem_only_if_they_are_not_served() {
    let mut world = World::formed();
    world.consul.has_clients = true;
    world.consul.not_serving.insert("new1".to_owned());
    world.expect(&["critical: Not all servers serve Consul's agents."]);
    world.consul.serving.insert("new2".to_owned());
    world.expect(&["warning: Not all servers serve Consul's agents."]);
    world.consul.not_serving.clear();
    world.consul.has_failed_servers = true;
    world.expect(&["critical: Not all servers serve Consul's agents."]);
    world.write(Command::System(SystemCommand::Mode(Mode::Serving)));
    world.expect(&[]);

    world.consul.living_servers.insert("old1".to_owned());
    world.consul.streaming.insert("web1".to_owned());
    let problem = world.expect(&[
        "critical: Consul's servers are in the gossip pool.",
        "critical: Consul's agent on web1 tries to stream.",
    ]);
    assert_eq!(problem.nodes.names, ["old1"]);
}

#[test]
fn only_an_operator_learns_whose_certificate_is_refused() {
    let mut world = World::formed();
    world.consul.uncertified.insert("web1".to_owned());
    world.expect(&["critical: Consul's agent on web1 needs a certificate."]);
    assert!(world.diagnose_with(&[]).problems.is_empty());
}

#[test]
fn a_cluster_that_leaves_the_agents_to_another_one_names_it() {
    let mut world = World::formed();
    world.consul.preferred_servers.insert("other1".to_owned());
    let problem = world.expect(&["critical: Not all servers serve Consul's agents."]);
    assert_eq!(problem.nodes.names, ["other1"]);
    assert!(problem.next_step.contains("force-leave"), "{problem:?}");

    world.write(Command::System(SystemCommand::Mode(Mode::Withdrawn)));
    world.consul.living_servers.insert("old1".to_owned());
    world.expect(&[
        "warning: This cluster is in standby, and accepts no writes.",
        "warning: Not all servers serve Consul's agents.",
    ]);
}
