//! The problems during and after a move from Consul.

use tribune_state::Command;
use tribune_state::cluster_settings::{Mode, ServerRow, SystemCommand};

use super::World;

fn add_server(world: &mut World, raft_id: u64, name: &str) {
    let node_id = format!("{raft_id:032}").parse().unwrap();
    let address = format!("10.0.0.{raft_id}:8300");
    let server = ServerRow {
        raft_id,
        node_id,
        address,
        name: name.into(),
        ..ServerRow::default()
    };
    world.write(Command::System(SystemCommand::PutServer(Box::new(server))));
}

#[test]
fn after_the_way_back_only_the_own_servers_are_listed_to_be_stopped() {
    for (mode, awaits_data, may_stop) in [
        (Mode::Withdrawn, false, true),
        (Mode::Withdrawn, true, false),
        (Mode::Standby, false, false),
    ] {
        let mut world = World::formed();
        add_server(&mut world, 1, "new1");
        world.write(Command::System(SystemCommand::Mode(mode)));
        world.consul.living_servers.insert("old1".to_owned());
        (world.consul.could_elect, world.consul.awaits_data) = (true, awaits_data);
        let problem = world.diagnose().problems.remove(0);
        assert_eq!(
            problem.cause.contains("withdrawn"),
            mode == Mode::Withdrawn,
            "{problem:?}"
        );
        assert_eq!(problem.next_step.contains("stop"), may_stop, "{problem:?}");
        assert_eq!(
            problem.nodes.names,
            [if may_stop { "new1" } else { "old1" }]
        );
        assert_eq!(world.diagnose_with(&[]).problems[0].nodes.count, 0);
    }
}

#[test]
fn a_lost_node_is_to_be_restarted_only_once_the_catalog_can_change() {
    for (mode, could_elect, is_frozen) in [
        (Mode::Serving, false, false),
        (Mode::Serving, true, true),
        (Mode::Standby, false, true),
        (Mode::Withdrawn, false, true),
    ] {
        let mut world = World::formed();
        world.set_node("n1", "serfHealth", "critical");
        world.write(Command::System(SystemCommand::Mode(mode)));
        world.consul.could_elect = could_elect;
        let lost = world.diagnose().problems.pop().unwrap();
        assert_eq!(
            (lost.id.as_str(), lost.command.as_str()),
            ("node-lost/n1", "tribune members")
        );
        assert_eq!(lost.next_step.contains("standby"), is_frozen, "{lost:?}");
    }
}

#[test]
fn a_standby_is_critical_once_no_cluster_serves() {
    let mut world = World::formed();
    world.write(Command::System(SystemCommand::Mode(Mode::Withdrawn)));
    world.consul.living_servers.insert("old1".to_owned());
    let problem = world.expect(&["warning: This cluster is in standby, and accepts no writes."]);
    let cause = "the mode is withdrawn: the gossip pool has living servers of Consul";
    assert_eq!(problem.cause, format!("{cause}: old1"));
    let for_others = world.diagnose_with(&[]).problems;
    assert_eq!(for_others[0].cause, cause);
    world.consul.living_servers.clear();
    let problem = world.expect(&["critical: This cluster is in standby, and accepts no writes."]);
    assert!(
        problem
            .next_step
            .ends_with("`tribune operator mode -set=serving`."),
        "{problem:?}"
    );
    world.consul.has_failed_servers = true;
    let problem = world.expect(&["critical: This cluster is in standby, and accepts no writes."]);
    assert!(
        problem.next_step.ends_with("start Consul's servers."),
        "{problem:?}"
    );
}

#[test]
fn only_a_standby_without_data_is_told_to_restore_a_backup() {
    for (mode, awaits_data) in [
        (Mode::Withdrawn, true),
        (Mode::Withdrawn, false),
        (Mode::Standby, false),
    ] {
        let mut world = World::formed();
        world.write(Command::System(SystemCommand::Mode(mode)));
        world.consul.awaits_data = awaits_data;
        let problem =
            world.expect(&["critical: This cluster is in standby, and accepts no writes."]);
        assert_eq!(
            problem.next_step.contains("restore a backup"),
            awaits_data,
            "{problem:?}"
        );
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
    add_server(&mut world, 1, "stray1");
    add_server(&mut world, 2, "other1");
    world.consul.preferred_servers.insert("other1".to_owned());
    let problem = world.expect(&["critical: Not all servers serve Consul's agents."]);
    assert_eq!(problem.nodes.names, ["stray1"]);
    let clusters = "(other1), not the cluster that you asked (stray1)";
    assert!(problem.cause.ends_with(clusters), "{problem:?}");
    assert!(problem.next_step.contains("force-leave"), "{problem:?}");

    world.write(Command::System(SystemCommand::Mode(Mode::Withdrawn)));
    world.consul.living_servers.insert("old1".to_owned());
    world.expect(&[
        "warning: This cluster is in standby, and accepts no writes.",
        "warning: Not all servers serve Consul's agents.",
    ]);
}
