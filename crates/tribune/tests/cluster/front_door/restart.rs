//! `tribune lb` is replaced by a new process, and restarts without its agent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

use tribune_testkit::{AgentCommand, Process, Signal};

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

    let mut command = program(&["lb", &format!("-http-addr={agent_address}")]);
    let mut new = Process::spawn("lb", command.args(flags), None).expect("a second process");
    new.wait_for_log("the address is in use").expect("a wait");
    let is_over = AtomicBool::new(false);
    scope(|threads| {
        threads.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                assert_eq!(get(address, "/a").expect("a response"), "web /a");
            }
        });
        let exit = old.signal(Signal::TERM).and_then(|()| old.wait());
        is_over.store(true, Ordering::Relaxed);
        assert!(exit.expect("the old process exits").success());
    });
    new.wait_for_log("took over the ports").expect("a handover");
    await_answer(health, "/ping", "OK\n");

    new.interrupt().expect("the new process stops");
    stop(agent);
    let _restarted = start_lb(agent_address, &flags);
    assert_eq!(get(address, "/b").expect("a response"), "web /b");
}
