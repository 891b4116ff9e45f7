//! `tribune lb` is replaced by a new process, and restarts without its agent.

use std::net::{SocketAddr, TcpListener};
use std::thread::scope;

use tribune_testkit::{AgentCommand, Process, Signal, wait_until_equal};

use super::{await_answer, definition, get, instance, new_address, register, start_lb};
use crate::{program, program_path, start, stop, temp_dir};

#[test]
fn a_front_door_hands_over_its_ports_and_restarts_from_its_saved_routes() {
    let data_dir = temp_dir();
    let agent = start(&AgentCommand::dev(program_path()));
    let agent_address = agent.http;
    register(
        &agent,
        &definition("web", instance("web"), &["urlprefix-/"]),
    );
    let address = new_address();
    let health = new_address();
    let flags = [
        "-routes-from-tags",
        &format!("-listen={address}"),
        &format!("-health-listen={health}"),
        &format!("-data-dir={}", data_dir.path().display()),
    ];
    let mut old = start_lb(agent_address, &flags);
    await_answer(health, "/ping", "OK\n");

    let mut new = start_successor(agent_address, &flags);
    with_new_connections(address, || {
        old.signal(Signal::TERM).expect("it runs");
        assert!(old.wait().expect("the old process exits").success());
    });
    new.wait_for_log("took over the ports").expect("a handover");
    await_answer(health, "/ping", "OK\n");

    new.interrupt().expect("the new process stops");
    stop(agent);
    let _restarted = start_lb(agent_address, &flags);
    assert_eq!(get(address, "/b").expect("a response"), "web /b");
}

#[test]
#[ignore = "needs ten seconds, until the new process gives up on its routes"]
fn a_front_door_keeps_serving_if_its_successor_dies_or_finds_no_routes() {
    let agent = start(&AgentCommand::dev(program_path()));
    let empty_agent = start(&AgentCommand::dev(program_path()));
    register(
        &agent,
        &definition("web", instance("web"), &["urlprefix-/"]),
    );
    for is_killed in [true, false] {
        let address = new_address();
        let health = new_address();
        let flags = [
            "-routes-from-tags",
            &format!("-listen={address}"),
            &format!("-health-listen={health}"),
        ];
        let mut old = start_lb(agent.http, &flags);
        await_answer(health, "/ping", "OK\n");

        let mut new = start_successor(empty_agent.http, &flags);
        with_new_connections(address, || {
            old.signal(Signal::TERM).expect("it runs");
            new.wait_for_log("received the ports").expect("an offer");
            if is_killed {
                new.kill();
            } else {
                assert!(!new.wait().expect("the new process exits").success());
                assert!(new.log().contains("finds no routes"), "{}", new.log());
            }
            old.wait_for_log("keeps serving").expect("a warning");
        });
        assert_eq!(get(health, "/ping").expect("a response"), "OK\n");
        assert_eq!(get(address, "/b").expect("a response"), "web /b");
        old.interrupt().expect("the next signal stops it");
    }
}

#[test]
fn a_balancer_serves_while_it_waits_for_the_status_port_of_a_process_that_drains() {
    let agent = start(&AgentCommand::dev(program_path()));
    register(&agent, &definition("web", instance("web"), &[]));
    let address = new_address();
    let status = new_address();
    let taken = TcpListener::bind(status).expect("a port");
    let flags = [
        "-service=web",
        "-drain-timeout=2m",
        &format!("-listen={address}"),
        &format!("-status-listen={status}"),
    ];
    let mut lb = start_lb(agent.http, &flags);
    lb.wait_for_log("retrying for 125s").expect("a long wait");
    await_answer(address, "/a", "web /a");
    lb.signal(Signal::HUP).expect("it runs");
    lb.wait_for_log("has reloaded").expect("a reload");

    drop(taken);
    let lists_web = || Ok(get(status, "/json")?.contains("web"));
    wait_until_equal("the status page", &true, lists_web).expect("the port");
}

#[test]
#[ignore = "needs five seconds, until the new process gives up on its status port"]
fn a_successor_does_not_wait_for_its_status_port_longer_than_the_old_process_waits_for_it() {
    let agent = start(&AgentCommand::dev(program_path()));
    register(&agent, &definition("web", instance("web"), &[]));
    let address = new_address();
    let status = new_address();
    let _taken = TcpListener::bind(status).expect("a port");
    let listen = format!("-listen={address}");
    let status_listen = format!("-status-listen={status}");
    let flags = ["-service=web", "-drain-timeout=2m", &listen, &status_listen];
    let mut old = start_lb(agent.http, &flags[..3]);

    let mut new = start_successor(agent.http, &flags);
    old.signal(Signal::TERM).expect("it runs");
    assert!(!new.wait().expect("the new process exits").success());
    old.wait_for_log("keeps serving").expect("a warning");
    await_answer(address, "/a", "web /a");
}

/// Starts a process that waits for the ports of a running one.
fn start_successor(agent: SocketAddr, flags: &[&str]) -> Process {
    let mut command = program(&["lb", &format!("-http-addr={agent}")]);
    let mut new = Process::spawn("lb", command.args(flags), None).expect("a second process");
    new.wait_for_log("the address is in use").expect("a wait");
    new
}

/// Runs `change` while a client opens one connection after another. Each must reach `web`.
fn with_new_connections(address: SocketAddr, change: impl FnOnce() + Send) {
    scope(|threads| {
        let change = threads.spawn(change);
        while !change.is_finished() {
            assert_eq!(get(address, "/a").expect("a response"), "web /a");
        }
    });
}
