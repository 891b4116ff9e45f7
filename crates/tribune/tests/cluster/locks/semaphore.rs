//! `lock` runs no more programs than its limit, however a holder loses its place.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use tribune_os::posix::Pid;
use tribune_os::process::is_running;
use tribune_testkit::{Agent, AgentCommand, Process, Signal, command, wait_until_equal};

use crate::commands::output;
use crate::{program_path, start};

/// Ignores SIGTERM, and prints its process id.
const STUBBORN: &str = "trap '' TERM; echo job=$$ holds; for _ in $(seq 900); do sleep 0.1; done";

/// A script that first waits for its watchdog, which starts after it. `lock` forwards signals only
/// from then on.
fn once_watched(script: &str) -> String {
    format!(
        "trap 'watched=yes' USR1; kill -USR1 $PPID; \
         until [ \"$watched\" ]; do sleep 0.01; done; {script}"
    )
}

fn spawn_lock(agent: &Agent, limit: usize, script: &str) -> Process {
    let mut lock = command(program_path());
    lock.args([
        "lock",
        &format!("-n={limit}"),
        &format!("-http-addr={}", agent.http),
    ]);
    lock.args(["job", script]).env("SHELL", "sh");
    Process::spawn("lock", &mut lock, None).expect("it starts")
}

/// A holder, and the process of its program.
fn hold(agent: &Agent, limit: usize) -> (Process, Pid) {
    let mut holder = spawn_lock(agent, limit, &once_watched(STUBBORN));
    let job = job_of(&mut holder);
    (holder, job)
}

/// Waits until [`STUBBORN`] runs under a holder, and returns its process.
fn job_of(holder: &mut Process) -> Pid {
    holder.wait_for_log("holds").expect("the lock");
    let log = holder.log();
    let id = log
        .split_whitespace()
        .find_map(|word| word.strip_prefix("job="))
        .expect("an id");
    Pid::from_raw(id.parse().expect("a number")).expect("a process id")
}

fn sessions(agent: &Agent) -> Vec<String> {
    let list = agent.get("/v1/session/list").expect("the sessions");
    let list: Vec<serde_json::Value> = serde_json::from_str(&list).expect("JSON");
    list.iter()
        .map(|session| session["ID"].as_str().expect("an id").to_owned())
        .collect()
}

fn wait_for_end(job: Pid) {
    wait_until_equal("the program runs", &false, || Ok(is_running(job))).expect("its end");
}

#[test]
fn the_next_program_starts_only_after_one_that_is_slow_to_stop_has_ended() {
    for (limit, fault) in [
        (2, "session destroy ID"),
        (2, "kv delete job/ID"),
        (2, "kv delete job/.lock"),
        (1, "kv delete job/.lock"),
    ] {
        let agent = start(&AgentCommand::dev(program_path()));
        let (mut holder, job) = hold(&agent, limit);
        let session = sessions(&agent).remove(0);
        let _others: Vec<_> = (1..limit).map(|_| hold(&agent, limit)).collect();
        let script = format!("kill -0 {} && echo overlaps; echo runs", job.as_raw_pid());
        let mut next = spawn_lock(&agent, limit, &script);
        wait_until_equal("the sessions", &(limit + 1), || Ok(sessions(&agent).len())).unwrap();
        output(&agent, &fault.replace("ID", &session)).unwrap();
        next.wait_for_log("runs").unwrap();
        assert!(!next.log().contains("overlaps"), "-n={limit}: {fault}");
        assert_eq!(holder.wait().unwrap().code(), Some(1));
    }
}

#[test]
fn the_slot_of_a_vanished_holder_stays_taken_for_its_lock_delay() {
    let agent = start(&AgentCommand::dev(program_path()));
    let flags = tribune_client::api::kv::SEMAPHORE_FLAGS;
    for (prefix, lock_delay, is_free) in [("long", "60s", false), ("short", "300ms", true)] {
        let create = format!("session create -behavior=delete -lock-delay={lock_delay}");
        let holders = [(); 2].map(|()| output(&agent, &create).unwrap().trim().to_owned());
        let list = serde_json::json!({
            "Limit": 2,
            "Holders": { &holders[0]: true, &holders[1]: true },
        });
        agent
            .put(
                &format!("/v1/kv/{prefix}/.lock?flags={flags}"),
                &list.to_string(),
            )
            .unwrap();
        for id in &holders {
            agent
                .put(&format!("/v1/kv/{prefix}/{id}?acquire={id}"), "")
                .unwrap();
            output(&agent, &format!("session destroy {id}")).unwrap();
        }
        let timeout = if is_free { "30s" } else { "500ms" };
        let ran = output(
            &agent,
            &format!("lock -n=2 -timeout={timeout} {prefix} true"),
        );
        assert_eq!(ran.is_some(), is_free, "{lock_delay}");
    }
}

#[test]
fn a_contender_whose_session_has_ended_does_not_start_its_program() {
    let agent = start(&AgentCommand::dev(program_path()));
    let holders = [hold(&agent, 2), hold(&agent, 2)];
    let of_holders = sessions(&agent);
    let mut waiter = spawn_lock(&agent, 2, "echo runs");
    // Each of the three has a key, and the fourth is `.lock`.
    let keys = || output(&agent, "kv get -keys job/").map(|keys| keys.lines().count());
    wait_until_equal("the keys", &Some(4), || Ok(keys())).unwrap();
    let session = sessions(&agent)
        .into_iter()
        .find(|id| !of_holders.contains(id))
        .unwrap();
    output(&agent, &format!("session destroy {session}")).unwrap();
    tribune_os::posix::kill_process(holders[0].1, Signal::KILL).unwrap();
    assert_eq!(waiter.wait().unwrap().code(), Some(1));
    assert_eq!(
        waiter.log(),
        format!("Lock acquisition failed: session {session:?} is lost\n")
    );
}

#[test]
fn the_program_ends_when_lock_is_killed() {
    let agent = start(&AgentCommand::dev(program_path()));
    let (holder, job) = hold(&agent, 1);
    holder.kill();
    wait_for_end(job);
}

#[test]
#[ignore = "needs root"]
fn the_watchdog_works_without_proc() {
    let agent = start(&AgentCommand::dev(program_path()));
    let mut lock = command("unshare");
    lock.args([
        "--mount",
        "sh",
        "-c",
        r#"mount -t tmpfs none /proc && exec "$@""#,
        "sh",
    ]);
    lock.arg(program_path())
        .args(["lock", &format!("-http-addr={}", agent.http), "job"]);
    lock.arg(once_watched(STUBBORN));
    let mut holder = Process::spawn("lock", lock.env("SHELL", "sh"), None).unwrap();
    let job = job_of(&mut holder);
    assert!(!holder.log().contains("watchdog"), "{}", holder.log());
    holder.kill();
    wait_for_end(job);
}

/// Runs [`STUBBORN`] in a session of its own. The parent of a daemon exits at once.
fn with_detached_worker(agent: &Agent, is_daemon: bool) -> (Process, Pid) {
    let option = if is_daemon { "--fork" } else { "" };
    let worker = STUBBORN.replace('$', "\\$");
    let script = format!(r#"setsid {option} sh -c "{worker}" & sleep 90"#);
    let mut holder = spawn_lock(agent, 1, &once_watched(&script));
    let worker = job_of(&mut holder);
    (holder, worker)
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs setsid and the adoption of orphans")]
fn a_detached_worker_ends_with_the_lock() {
    let agent = start(&AgentCommand::dev(program_path()));
    let (mut holder, daemon) = with_detached_worker(&agent, true);
    output(&agent, "kv delete job/.lock").unwrap();
    assert_eq!(holder.wait().unwrap().code(), Some(1));
    assert!(!is_running(daemon));

    let (holder, worker) = with_detached_worker(&agent, false);
    holder.kill();
    wait_for_end(worker);
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs setsid and the adoption of orphans")]
fn orphans_are_reaped_and_a_daemon_outlives_a_program_that_ends_by_itself() {
    let agent = start(&AgentCommand::dev(program_path()));
    // `kill -0` also succeeds for a zombie.
    let script = "orphan=$(sleep 0.1 & echo $!); while kill -0 $orphan; do sleep 0.05; done; \
                  setsid sleep 90 >/dev/null 2>&1 & echo job=$! holds";
    let mut holder = spawn_lock(&agent, 1, script);
    let daemon = job_of(&mut holder);
    assert!(holder.wait().unwrap().success());
    assert!(is_running(daemon));
    tribune_os::posix::kill_process(daemon, Signal::KILL).unwrap();
}

/// Listens on a free port, and runs `relay` on a new thread for each connection.
fn start_relay(relay: impl Fn(TcpStream) -> io::Result<()> + Copy + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("its address");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(client));
        }
    });
    address
}

/// Connects to the agent, and copies its responses to the client in the background.
fn connect_for(client: &TcpStream, agent: SocketAddr) -> io::Result<TcpStream> {
    let server = TcpStream::connect(agent)?;
    let mut responses = server.try_clone()?;
    let mut to_client = client.try_clone()?;
    thread::spawn(move || io::copy(&mut responses, &mut to_client));
    Ok(server)
}

/// Passes a connection on to the agent. A request that starts with one of `failing` gets the error
/// of a cluster without a leader instead.
fn relay_with_errors(mut client: TcpStream, agent: SocketAddr, failing: &[&str]) -> io::Result<()> {
    const NO_LEADER: &[u8] =
        b"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 17\r\n\r\nNo cluster leader";
    let mut server = connect_for(&client, agent)?;
    let mut buffer = [0; 4096];
    while let length @ 1.. = client.read(&mut buffer)? {
        let request = &buffer[..length];
        if failing
            .iter()
            .any(|prefix| request.starts_with(prefix.as_bytes()))
        {
            client.write_all(NO_LEADER)?;
        } else {
            server.write_all(request)?;
        }
    }
    server.shutdown(Shutdown::Both)
}

#[test]
fn a_failed_cleanup_is_an_error_only_if_the_lock_stays_held() {
    const DELETE_KEY: &str = "DELETE /v1/kv/";
    const END_SESSION: &str = "PUT /v1/session/destroy/";
    const CASES: [(usize, &[&str], &str, i32); 4] = [
        (1, &[DELETE_KEY], "the lock is released", 0),
        (2, &[DELETE_KEY], "the lock is released", 0),
        (2, &[END_SESSION], "Cleanup succeeded", 0),
        (2, &[DELETE_KEY, END_SESSION], "Lock release failed", 1),
    ];
    let agent = start(&AgentCommand::dev(program_path()));
    let address = agent.http;
    for (number, (limit, failing, message, exit_code)) in CASES.into_iter().enumerate() {
        let relay = start_relay(move |client| relay_with_errors(client, address, failing));
        let mut lock = command(program_path());
        lock.args([
            "lock",
            "-verbose",
            &format!("-n={limit}"),
            &format!("-http-addr={relay}"),
        ]);
        lock.args(["-shell=false", &format!("job-{number}"), "true"]);
        let mut holder = Process::spawn("lock", &mut lock, None).unwrap();
        let status = holder.wait().unwrap();
        let log = holder.log();
        assert_eq!(
            status.code(),
            Some(exit_code),
            "-n={limit}, {failing:?}: {log}"
        );
        assert!(log.contains(message), "-n={limit}, {failing:?}: {log}");
    }
}

/// Longer than `lock` waits for a read.
const SLOW_WRITE_TIME: Duration = Duration::from_secs(6);

/// Passes a connection on to the agent, but holds back each write of `.lock`. If the client hangs
/// up meanwhile, the write is dropped.
fn relay_with_slow_writes(mut client: TcpStream, agent: SocketAddr) -> io::Result<()> {
    let mut server = connect_for(&client, agent)?;
    let mut buffer = [0; 4096];
    while let length @ 1.. = client.read(&mut buffer)? {
        let mut request = buffer[..length].to_vec();
        if request.starts_with(b"PUT /v1/kv/job/.lock") {
            client.set_read_timeout(Some(SLOW_WRITE_TIME))?;
            let has_hung_up = client.read_to_end(&mut request).is_ok();
            if has_hung_up {
                break;
            }
            client.set_read_timeout(None)?;
        }
        server.write_all(&request)?;
    }
    server.shutdown(Shutdown::Both)
}

#[test]
#[ignore = "waits for a slow write"]
fn a_contender_gets_its_slot_although_writes_are_slow() {
    let agent = start(&AgentCommand::dev(program_path()));
    let address = agent.http;
    let relay = start_relay(move |client| relay_with_slow_writes(client, address));
    let line = format!("lock -n=2 -timeout=8s -http-addr={relay} job true");
    let started = std::time::Instant::now();
    assert!(output(&agent, &line).is_some());
    assert!(
        started.elapsed() >= SLOW_WRITE_TIME,
        "the relay has not seen the write"
    );
}

#[test]
#[ignore = "waits for a lease to end"]
fn the_program_of_a_paused_lock_ends_while_its_session_still_exists() {
    let agent = start(&AgentCommand::dev(program_path()));
    let (mut holder, job) = hold(&agent, 2);
    let (mut other, other_job) = hold(&agent, 2);
    other.pause().unwrap();
    wait_for_end(other_job);
    assert_eq!(sessions(&agent).len(), 2);
    // This program is older, so its own first deadline has passed too.
    assert!(is_running(job));
    holder.check_running().unwrap();
    other.signal(Signal::CONT).unwrap();
    assert_eq!(other.wait().unwrap().code(), Some(1));
    assert!(other.log().contains("Lock lost"));
}

#[test]
fn a_waiting_lock_ends_only_at_a_signal_that_asks_for_it() {
    for limit in [1, 2] {
        let agent = start(&AgentCommand::dev(program_path()));
        let mut holders: Vec<_> = (0..limit).map(|_| hold(&agent, limit)).collect();
        let mut standby = spawn_lock(&agent, limit, "echo runs");
        let mut stopped = spawn_lock(&agent, limit, "echo runs");
        wait_until_equal("the sessions", &(limit + 2), || Ok(sessions(&agent).len())).unwrap();
        for signal in [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XCPU] {
            standby.signal(signal).unwrap();
        }
        stopped.signal(Signal::TERM).unwrap();
        assert_eq!(stopped.wait().unwrap().code(), Some(1));
        let (_holder, job) = holders.remove(0);
        tribune_os::posix::kill_process(job, Signal::KILL).unwrap();
        assert!(standby.wait().unwrap().success() && standby.log().contains("runs"));
    }
}
