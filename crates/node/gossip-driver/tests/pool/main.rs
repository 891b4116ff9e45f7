//! Pools of agents over the loopback.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod known_agents;
mod log;
mod own_cluster;
mod serf;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use tribune_fixtures::log::TestLog;
use tribune_fixtures::pool::{config, tags};
use tribune_gossip::{MemberStatus, Members, PoolConfig, Timing};
use tribune_gossip_driver::{Gossip, GossipSockets, Stopped};
use tribune_testkit::free_port;

/// Far more than anything here takes.
const TIME_MAX: Duration = Duration::from_secs(60);

fn start(name: &str) -> (Gossip, String) {
    let sockets = GossipSockets::bind(SocketAddr::from(([127, 0, 0, 1], free_port()))).unwrap();
    let address = sockets.address().unwrap();
    // With the defaults, a leave and a failure take four seconds together.
    let timing = Timing {
        probe_interval: Duration::from_millis(200),
        probe_timeout: Duration::from_millis(100),
        gossip_interval: Duration::from_millis(50),
        leave_propagate_delay: Duration::from_millis(250),
        ..Timing::default()
    };
    let config = PoolConfig {
        timing,
        ..config(name, address)
    };
    (
        Gossip::start(sockets, config, None).unwrap(),
        address.to_string(),
    )
}

/// Waits until a member has a status; none if it is not listed.
async fn wait_for(gossip: &Gossip, name: &str, status: Option<MemberStatus>) {
    let mut members = gossip.watch();
    let is_met = |members: &Members| members.get(name).map(|member| member.status) == status;
    let waiting = tokio::time::timeout(TIME_MAX, members.wait_for(is_met));
    let result = waiting.await.map(|met| met.is_ok());
    assert_eq!(
        result,
        Ok(true),
        "{name} is not {status:?}: {:?}",
        gossip.members()
    );
}

#[tokio::test]
async fn agents_join_change_and_leave() {
    let ((one, at_one), (two, _), (three, _)) = (start("one"), start("two"), start("three"));
    for agent in [&two, &three] {
        let joined = agent.join(std::slice::from_ref(&at_one)).await.unwrap();
        assert_eq!(
            (joined.reached.as_slice(), joined.failures.len()),
            (&["one".into()][..], 0)
        );
    }
    for agent in [&one, &two, &three] {
        for name in ["one", "two", "three"] {
            wait_for(agent, name, Some(MemberStatus::Alive)).await;
        }
    }
    two.set_tags(tags(&[("dc", "dc2")])).await.unwrap();
    let mut members = three.watch();
    let is_changed = |members: &Members| members["two"].tags.get("dc") == Some("dc2");
    tokio::time::timeout(TIME_MAX, members.wait_for(is_changed))
        .await
        .unwrap()
        .unwrap();

    two.leave().await.unwrap();
    assert_eq!(two.leave().await, Err(Stopped));
    wait_for(&one, "two", Some(MemberStatus::Left)).await;
    drop(three);
    wait_for(&one, "three", Some(MemberStatus::Failed)).await;
    assert_eq!(one.force_leave("four", false).await, Ok(false));
    assert_eq!(one.force_leave("three", true).await, Ok(true));
    assert_eq!(one.members().len(), 2);
}

#[tokio::test]
#[cfg_attr(tribune_portable, ignore = "needs the loopback address 127.0.6.13")]
async fn a_failed_join_says_why() {
    let (one, at_one) = start("one");
    let sockets = GossipSockets::bind(SocketAddr::from(([127, 0, 0, 1], free_port()))).unwrap();
    let at_two = sockets.address().unwrap();
    let _two = Gossip::start(
        sockets,
        PoolConfig {
            label: "x".into(),
            ..config("two", at_two)
        },
        None,
    );
    let agents = ["127.0.6.13", "no such host", &at_two.to_string(), &at_one];
    let joined = one.join(&agents.map(str::to_owned)).await.unwrap();
    assert_eq!(joined.reached, []);
    let failures: BTreeMap<_, _> = joined.failures.into_iter().collect();
    assert_eq!(failures.len(), 3);
    let port = at_one.rsplit_once(':').unwrap().1;
    assert!(
        failures[&format!("127.0.6.13:{port}")]
            .reason
            .contains("refused"),
        "{failures:?}"
    );
    assert!(
        failures[&at_two.to_string()]
            .reason
            .contains("a different label"),
        "{failures:?}"
    );
}

#[test]
fn damaged_messages_change_nothing() {
    let (_log, _guard) = TestLog::start();
    let (one, at_one) = start("one");
    let at_one: SocketAddr = at_one.parse().unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for bytes in [&b""[..], b"hello", &[7, 255, 0], &[0xf4, 7], &[9; 1000]] {
        socket.send_to(bytes, at_one).unwrap();
        let mut stream = TcpStream::connect(at_one).unwrap();
        stream.set_read_timeout(Some(TIME_MAX)).unwrap();
        stream.write_all(bytes).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        // The agent closes the connection without an answer, or resets it.
        assert_eq!(stream.read(&mut [0]).unwrap_or_default(), 0);
    }
    assert_eq!(one.members().len(), 1);
}

#[test]
fn the_port_is_free_after_the_end() {
    let (one, at_one) = start("one");
    drop(one);
    let sockets = GossipSockets::bind(at_one.parse().unwrap()).unwrap();
    assert_eq!(sockets.address().unwrap().to_string(), at_one);
}
