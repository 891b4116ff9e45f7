//! A server that is killed under load loses no acknowledged write, and restarts quickly.

use std::time::Duration;

use tribune_testkit::Agent;

use crate::support::write_history::{History, load_until};
use crate::{env_number, is_good, server, start, temp_dir};

/// The number of kills; `TRIBUNE_KILLS` overrides it.
const KILLS: u64 = 10;

/// The number of keys at the start; `TRIBUNE_KILL_KEYS` overrides it.
const KEYS: usize = 2_000;

/// The most operations of one transaction.
const TXN_OPS: usize = 128;

#[test]
#[ignore = "a load test: needs TRIBUNE_PROGRAM=target/release/tribune"]
fn kills_under_load_lose_no_acknowledged_write() {
    let seed = env_number("SEED", 1);
    let kills = env_number("TRIBUNE_KILLS", KILLS);
    let keys = usize::try_from(env_number("TRIBUNE_KILL_KEYS", KEYS as u64)).expect("a number");
    println!("SEED={seed} TRIBUNE_KILLS={kills} TRIBUNE_KILL_KEYS={keys}");
    let dir = temp_dir();
    let command = server(dir.path());
    let mut agent = start(&command);
    fill(&agent, keys);
    let mut history = History::default();
    let mut times = Vec::new();
    let mut random = seed;
    for kill in 0..kills {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963);
        let writes = 200 + (random >> 33) % 1_500;
        let address = agent.http;
        load_until(&mut history, address, writes, || agent.process.kill());
        agent = command.spawn().expect("the agent starts");
        times.push(agent.first_write().expect("a write"));
        assert_eq!(history.lost(&agent), 0, "kill {kill}, SEED={seed}");
    }
    report(&mut times);
}

fn fill(agent: &Agent, keys: usize) {
    let mut client = agent.connect().expect("a connection");
    for first in (0..keys).step_by(TXN_OPS) {
        let ops: Vec<String> = (first..keys.min(first + TXN_OPS))
            .map(|n| format!(r#"{{"KV":{{"Verb":"set","Key":"f/{n}","Value":"dmFsdWU="}}}}"#))
            .collect();
        let body = format!("[{}]", ops.join(","));
        let answer = client.send("PUT", "/v1/txn", body.as_bytes());
        assert!(is_good(&answer), "filled");
    }
}

fn report(times: &mut [Duration]) {
    times.sort();
    let last = times.last().copied().unwrap_or_default();
    let middle = times.get(times.len() / 2).copied().unwrap_or_default();
    println!("{} kills, 0 acknowledged writes lost", times.len());
    println!("start to first write: median {middle:?}, most {last:?}");
}
