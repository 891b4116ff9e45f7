//! Measures large pools. docs/scale.md has the command and the results.

use std::io::{Write, stdout};

use super::world::{World, address, config, name, seconds};
use crate::*;

/// A node with the tags of an agent in a cluster.
fn agent(number: usize) -> PoolConfig {
    let id = format!("{number:08x}-1111-2222-3333-444444444444");
    let tags = [
        ("role", "node"),
        ("dc", "dc1"),
        ("segment", ""),
        ("id", &id),
        ("build", "1.22.2:"),
    ];
    let versions = [("vsn", "2"), ("vsn_min", "2"), ("vsn_max", "3")];
    let all = tags.iter().chain(&versions);
    let tags = all
        .map(|(name, value)| ((*name).into(), (*value).into()))
        .collect();
    PoolConfig {
        tags: Tags::new(&tags).unwrap(),
        ..config(number)
    }
}

/// The bytes that a node sends on average, since the last call.
fn bytes_per_node(world: &mut World) -> usize {
    let sent: usize = world
        .nodes
        .iter_mut()
        .map(|node| std::mem::take(&mut node.sent_bytes))
        .sum();
    sent / world.nodes.len()
}

/// The number of nodes: `NODES`, or 1,000.
fn count() -> usize {
    std::env::var("NODES").map_or(1000, |count| count.parse().unwrap())
}

fn say(text: &str) {
    writeln!(stdout(), "{text}").unwrap();
}

#[test]
#[ignore = "a measurement"]
fn measure_the_start_of_a_large_pool() {
    let count = count();
    let mut world = World::new(1);
    for number in 0..count {
        let pool = world.pool(agent(number));
        world.add(pool, address(number));
    }
    // All start within ten seconds and join the first one.
    for number in 1..count {
        world.join(number, 0);
        world.run(seconds(10.0) / u32::try_from(count).unwrap());
    }
    let all = count * (count - 1);
    let took = world.run_until(seconds(600.0), |world| {
        world.count(MemberEvent::Joined) >= all
    });
    assert!(world.is_converged(count));
    let first = world.nodes[0].sent_bytes;
    let bytes = bytes_per_node(&mut world);
    say(&format!(
        "{count} nodes start: all know all {took:?} after the last start; \
         {bytes} bytes per node, {first} of the first one"
    ));
}

#[test]
#[ignore = "a measurement"]
fn measure_a_large_pool() {
    let count = count();
    let mut world = World::converged(1, count, agent);
    world.run(seconds(5.0));
    bytes_per_node(&mut world);
    world.run(seconds(60.0));
    let bytes = bytes_per_node(&mut world) / 60;
    say(&format!(
        "{count} nodes, nothing happens: {bytes} bytes per second and node"
    ));
    assert_eq!(world.count(MemberEvent::Failed), 0);

    let mut times = Vec::new();
    for failed in 1..=FAILURES {
        world.kill(failed);
        let all = failed * count - (1..=failed).sum::<usize>();
        let is_known = |world: &World| world.count(MemberEvent::Failed) >= all;
        times.push(world.run_until(seconds(20.0), is_known));
        assert!(world.all_see(&name(failed), Some(MemberStatus::Failed)));
    }
    times.sort();
    let median = times[FAILURES / 2];
    let longest = times[FAILURES - 1];
    say(&format!(
        "a node fails: all know it after {median:?}, at most {longest:?}"
    ));

    let old = count - FAILURES;
    let joined = world.count(MemberEvent::Joined);
    for number in count..count + STARTS {
        let pool = world.pool(agent(number));
        world.add(pool, address(number));
        world.join(number, 0);
        world.run(seconds(1.0) / u32::try_from(STARTS).unwrap());
    }
    // Each new node learns of all others, and each old one of the new ones.
    let all = joined + STARTS * (old + STARTS - 1) + old * STARTS;
    let took = world.run_until(seconds(60.0), |world| {
        world.count(MemberEvent::Joined) >= all
    });
    assert!(world.is_converged(old + STARTS));
    say(&format!(
        "{STARTS} more nodes start: all know all {took:?} after the last start"
    ));
}

const FAILURES: usize = 10;
/// The nodes that join a running pool within a second.
const STARTS: usize = 100;
