//! Servers that are killed, paused or alone: others take over, and no read is older than an
//! acknowledged write.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tribune_testkit::{Signal, wait_until, wait_until_equal};

use super::Cluster;
use super::hosts::{Fault, Hosts};
use crate::env_number;
use crate::support::write_history::{History, load_until};

/// The number of times that the leader is killed; `TRIBUNE_FAILOVERS` overrides it.
const FAILOVERS: u64 = 5;

/// The number of acknowledged writes before each kill.
const WRITES: u64 = 200;

/// A server votes again this time after its start.
const VOTES_AFTER: Duration = Duration::from_secs(1);

/// A default read waits for a leader for this time. Source: Consul 2.1 documentation,
/// `rpc_hold_timeout`.
const HOLD_TIME: Duration = Duration::from_secs(7);

/// The interval of heartbeats, on a busy machine.
const CONTACT_ERROR_MAX: Duration = Duration::from_secs(1);

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn a_killed_leader_is_replaced_without_loss() {
    let mut cluster = Cluster::start("");
    let mut history = History::default();
    let mut times = Vec::new();
    let mut lost = 0;
    for _ in 0..env_number("TRIBUNE_FAILOVERS", FAILOVERS) {
        let position = cluster.leader(&[0, 1, 2]);
        let leader = cluster.agents.remove(position);
        let others = &cluster.agents;
        load_until(&mut history, others[0].http, WRITES, || {
            let killed = Instant::now();
            leader.process.kill();
            for other in others {
                other.put("/v1/kv/first", "1").expect("the others go on");
                times.push(killed.elapsed());
            }
        });
        lost += history.lost(&others[1]);
        cluster.agents.insert(
            position,
            cluster.commands[position].spawn().expect("started"),
        );
        cluster.wait_for_all();
        let votes = wait_until("it votes", || {
            anyhow::ensure!(cluster.agents[position].process.started.elapsed() > VOTES_AFTER);
            Ok(())
        });
        votes.expect("in time");
    }
    times.sort();
    let quantile = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    println!(
        "{} kills of the leader: writes after {:?} (p50), {:?} (p99), {:?} (most); {lost} \
         acknowledged writes lost",
        times.len() / 2,
        quantile(50),
        quantile(99),
        quantile(100),
    );
    assert_eq!(lost, 0);
}

#[test]
fn a_paused_leader_answers_no_stale_reads_when_it_continues() {
    let cluster = Cluster::start("");
    cluster.agents[0].put("/v1/kv/key", "old").expect("written");
    let leader = cluster.leader(&[0, 1, 2]);
    let paused = &cluster.agents[leader];
    let other = &cluster.agents[(leader + 1) % 3];
    paused.process.pause().expect("it runs");
    let written = wait_until("the others go on", || {
        other.put("/v1/kv/key", "new").map(drop)
    });
    written.expect("in time");
    // The kernel accepts connections for a paused process, which reads the requests as soon as it
    // continues.
    let request = b"GET /v1/kv/key?raw HTTP/1.1\r\nHost: t\r\nConnection: close\r\n\r\n";
    let mut clients = Vec::new();
    for _ in 0..8 {
        let mut client = TcpStream::connect(paused.http).expect("a connection");
        client.write_all(request).expect("sent");
        clients.push(client);
    }
    paused.process.signal(Signal::CONT).expect("it runs");
    for mut client in clients {
        let mut answer = String::new();
        client.read_to_string(&mut answer).expect("an answer");
        assert!(!answer.ends_with("old"), "{answer}");
    }
    let read = || paused.get("/v1/kv/key?raw");
    wait_until_equal("it goes on", &"new".to_owned(), read).expect("in time");
}

#[test]
fn a_server_without_a_majority_answers_only_stale_reads() {
    let mut cluster = Cluster::start("performance { rpc_hold_timeout = \"1s\" }");
    // An election may take longer than this server holds a request.
    wait_until("a write", || {
        cluster.agents[0].put("/v1/kv/key", "v").map(drop)
    })
    .expect("in time");
    let alone = cluster.agents.swap_remove(0);
    cluster.agents.clear();
    let stale = || alone.connect()?.send("GET", "/v1/kv/key?raw&stale", b"");
    let lost = wait_until("it knows no leader", || {
        let known = stale()?.header("X-Consul-Knownleader").map(str::to_owned);
        anyhow::ensure!(known.as_deref() == Some("false"), "{known:?}");
        Ok(())
    });
    lost.expect("in time");
    for (method, path) in [
        ("GET", "/v1/kv/key"),
        ("GET", "/v1/kv/key?consistent"),
        ("PUT", "/v1/kv/key"),
    ] {
        let answer = alone
            .connect()
            .expect("a connection")
            .send(method, path, b"w");
        let answer = answer.expect("an answer");
        assert_eq!(answer.status, 500, "{path}");
        assert!(
            answer.text().starts_with("No cluster leader"),
            "{path}: {}",
            answer.text()
        );
    }
    let contact = || {
        let answer = stale().expect("an answer");
        assert_eq!(answer.text(), "v");
        answer
            .header("X-Consul-Lastcontact")
            .expect("a header")
            .parse::<u64>()
            .expect("a number")
    };
    let first = contact();
    let grows = wait_until("the time since the last contact grows", || {
        anyhow::ensure!(contact() > first);
        Ok(())
    });
    grows.expect("in time");
}

#[test]
#[ignore = "needs root, ip, nft, loop devices and mkfs.ext4"]
fn the_smaller_side_of_a_split_says_how_old_its_state_is() {
    let mut hosts = Hosts::start("");
    for leads in [false, true] {
        let leader = hosts.cluster.leader(&[0, 1, 2]);
        let alone = if leads { leader } else { (leader + 1) % 3 };
        let before_cut = Instant::now();
        hosts.suffer(Fault::CutOff, alone, |hosts| {
            let cut = Instant::now();
            let alone = &hosts.cluster.agents[alone];
            let ask = |path| alone.connect()?.send("GET", path, b"");
            let lost = wait_until("it knows no leader", || {
                let answer = ask("/v1/kv/first?stale")?;
                anyhow::ensure!(answer.header("X-Consul-Knownleader") == Some("false"));
                Ok(())
            });
            lost.expect("in time");
            let asked = Instant::now();
            let refused = ask("/v1/kv/first").expect("an answer");
            assert_eq!(refused.status, 500);
            assert!(
                refused.text().starts_with("No cluster leader"),
                "{}",
                refused.text()
            );
            let held = asked.elapsed();
            assert!(
                held >= HOLD_TIME && held < HOLD_TIME * 2,
                "refused after {held:?}"
            );
            // Both the cut and the request take time.
            let age_min = cut.elapsed();
            let stale = ask("/v1/kv/first?stale").expect("an answer");
            let contact = stale
                .header("X-Consul-Lastcontact")
                .expect("a header")
                .parse();
            let contact = Duration::from_millis(contact.expect("a number"));
            let difference = contact.abs_diff(contact.clamp(age_min, before_cut.elapsed()));
            println!("cut off, leader {leads}: the last contact is wrong by {difference:?}");
            assert!(difference < CONTACT_ERROR_MAX, "{contact:?}");
        });
        hosts.cluster.wait_for_all();
    }
}

#[test]
fn one_force_leave_removes_a_server_that_has_just_stopped() {
    let mut cluster = Cluster::start("");
    let leader = cluster.leader(&[0, 1, 2]);
    let voters = |cluster: &Cluster, asked: usize| {
        let members = cluster.agents[asked].get("/v1/operator/raft/configuration")?;
        anyhow::Ok(members.matches(r#""Voter":true"#).count())
    };
    wait_until_equal("the voters", &3, || voters(&cluster, leader)).expect("in time");
    let stopped = (leader + 1) % 3;
    cluster.agents.remove(stopped).process.kill();
    let path = format!("/v1/agent/force-leave/node{}", stopped + 1);
    cluster.agents[0].put(&path, "").expect("accepted");
    wait_until_equal("the voters", &2, || voters(&cluster, 0)).expect("in time");
}
