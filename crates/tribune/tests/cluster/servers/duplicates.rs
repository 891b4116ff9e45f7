//! Servers that are not who they seem: copies of a data directory, and names that are in use.

use tribune_testkit::{Agent, AgentCommand, Signal, free_port, wait_until, wait_until_equal};

use super::Cluster;
use crate::upgrades::copy_tree;
use crate::{program, stop};

/// The same server at other addresses.
fn elsewhere(command: &AgentCommand) -> AgentCommand {
    let mut command = command.clone();
    command
        .ports
        .values_mut()
        .for_each(|port| *port = free_port());
    command
}

/// Waits until an agent has stopped because of an error, and returns its output.
fn failure(mut agent: Agent) -> String {
    assert_eq!(agent.process.wait().expect("its end").code(), Some(1));
    agent.process.log()
}

/// How often an agent has logged a text about a server.
fn reports(agent: &Agent, text: &str, server: usize) -> usize {
    let log = agent.process.log();
    let name = format!("name=node{}", server + 1);
    log.lines()
        .filter(|line| line.contains(text) && line.contains(&name))
        .count()
}

/// Waits until a server logs a text about `server`, and returns its position.
fn await_report(cluster: &Cluster, text: &str, server: usize) -> usize {
    let find = || {
        cluster
            .agents
            .iter()
            .position(|agent| reports(agent, text, server) > 0)
    };
    wait_until_equal(text, &true, || Ok(find().is_some())).expect("reported");
    find().expect("reported")
}

#[test]
fn a_copy_of_a_running_server_s_data_stops_and_the_server_goes_on() {
    stop_copies_of(|leader| [leader, (leader + 1) % 3]);
}

#[test]
fn two_followers_find_each_other_again_after_each_has_met_a_copy_of_the_other() {
    stop_copies_of(|leader| [(leader + 1) % 3, (leader + 2) % 3]);
}

/// Starts a copy of each of two servers, and then kills the third.
fn stop_copies_of(two: impl Fn(usize) -> [usize; 2]) {
    let mut cluster = Cluster::start("");
    let two = two(cluster.leader(&[0, 1, 2]));
    for copied in two {
        let copy = cluster.data.path().join(format!("copy{copied}"));
        // As a snapshot of a disk: no file changes during the copy.
        cluster.agents[copied].process.pause().expect("it runs");
        copy_tree(&cluster.data_of(copied), &copy);
        cluster.agents[copied]
            .process
            .signal(Signal::CONT)
            .expect("it runs");
        let copy = format!("-data-dir={}", copy.display());
        let started = elsewhere(&cluster.commands[copied]).arg(copy).spawn();
        let said = failure(started.expect("the agent starts"));
        assert!(
            said.contains("runs with a copy of this data directory"),
            "{said}"
        );
        cluster.agents[copied]
            .process
            .wait_for_log("refused a server")
            .expect("reported");
    }
    // The third server is gone: the first two need each other.
    cluster.agents.remove(3 - two[0] - two[1]).process.kill();
    cluster.agents[0].put("/v1/kv/key", "v").expect("written");
}

#[test]
fn a_server_with_an_older_copy_of_its_data_stops() {
    let mut cluster = Cluster::start("");
    let server = (cluster.leader(&[0, 1, 2]) + 1) % 3;
    let data = cluster.data_of(server);
    let copy = cluster.data.path().join("copy");
    // The server has started once or twice since the copy. Only the second shows without new
    // entries.
    for starts in 1..=2 {
        let _ = std::fs::remove_dir_all(&copy);
        stop(cluster.agents.remove(server));
        copy_tree(&data, &copy);
        for _ in 0..starts {
            let mut agent = cluster.commands[server].spawn().expect("the agent starts");
            agent.first_write().expect("a write");
            agent.process.kill();
        }
        std::fs::remove_dir_all(&data).expect("deleted");
        copy_tree(&copy, &data);
        let said = failure(cluster.commands[server].spawn().expect("the agent starts"));
        assert!(
            said.contains("runs with an older copy of its data directory"),
            "{said}"
        );
        std::fs::remove_dir_all(&data).expect("deleted");
        let mut agent = cluster.commands[server].spawn().expect("the agent starts");
        agent.first_write().expect("a write");
        cluster.agents.insert(server, agent);
    }
}

#[test]
fn a_new_server_with_the_name_of_a_running_one_is_told_so() {
    let mut cluster = Cluster::start("");
    let data = format!("-data-dir={}", cluster.data.path().join("new").display());
    let mut new = elsewhere(&cluster.commands[0])
        .arg(data)
        .spawn()
        .expect("the agent starts");
    new.process
        .wait_for_log("the cluster refuses this server")
        .expect("reported");
    let said = new.process.log();
    assert!(said.contains("the running server \"node1\""), "{said}");
    assert!(said.contains("has the same name"), "{said}");
    await_report(&cluster, "refused a server", 0);
    // It takes the place of the running server when that one ends.
    cluster.agents.remove(0).process.kill();
    new.first_write().expect("a write");
}

#[test]
fn a_server_that_vanishes_without_a_word_is_reported_once_and_also_its_return() {
    let cluster = Cluster::start("");
    let leader = cluster.leader(&[0, 1, 2]);
    let silent = (leader + 1) % 3;
    cluster.agents[silent].process.pause().expect("it runs");
    // Only a leader reports it, and a busy machine may have caused an election.
    let leader = await_report(&cluster, "a server has failed", silent);
    let address = format!("-http-addr={}", cluster.agents[leader].http);
    let shown = wait_until("it is shown as failed", || {
        let members = program(&["members", "-status=failed", &address]).output()?;
        let members = String::from_utf8(members.stdout)?;
        anyhow::ensure!(
            members.contains(&format!("node{}", silent + 1)),
            "{members}"
        );
        Ok(())
    });
    shown.expect("in time");
    cluster.agents[silent]
        .process
        .signal(Signal::CONT)
        .expect("it runs");
    await_report(&cluster, "a server is back", silent);
    assert_eq!(
        reports(&cluster.agents[leader], "a server has failed", silent),
        1
    );
}
