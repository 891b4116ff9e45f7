//! Pools with real sockets.

use std::path::Path;

use tribune_testkit::free_port;

use super::*;
use crate::free_space;

/// The agent `node<number>` that joins another one, and its address.
async fn start(number: u8, joins: &str) -> (LanPool, JoinConfig, SocketAddr) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let config = tribune_fixtures::config(&format!(
        "node_name = \"node{number}\" bind_addr = \"127.0.0.1\" retry_join = [{joins:?}] \
         retry_interval = \"20ms\" ports {{ serf_lan = {} }}",
        address.port()
    ));
    let pool = LanPool::open(&config, &Identity::fresh(None))
        .await
        .unwrap();
    (pool, config.join.clone(), address)
}

#[tokio::test]
async fn an_agent_joins_until_the_other_one_answers() {
    let (one, _, address) = start(1, "127.0.0.1").await;
    let (two, join, _) = start(2, &address.to_string()).await;
    let mut members = one.watch();
    tokio::select! {
        why = two.keep_joining(&join, "dc1") => panic!("{why}"),
        met = members.wait_for(|members| members.len() == 2) => drop(met.unwrap()),
    }
    let names: Vec<String> = one
        .members()
        .iter()
        .map(|member| member.name.to_string())
        .collect();
    assert_eq!(names, ["node1", "node2"]);
}

#[tokio::test]
async fn a_disk_with_too_little_space_gets_a_tag() {
    let (pool, ..) = start(11, "127.0.0.1").await;
    let mut members = pool.watch();
    let is_tagged = |members: &Members| {
        members
            .values()
            .any(|member| member.tags.get(agents::LOW_SPACE).is_some())
    };
    tokio::select! {
        () = free_space::announce_below(&pool, Path::new("."), u64::MAX) => panic!("it left"),
        tagged = members.wait_for(is_tagged) => drop(tagged.unwrap()),
    }
}

#[tokio::test]
async fn an_agent_that_joins_itself_is_done() {
    let (one, join, address) = start(4, "127.0.0.1").await;
    assert_eq!(join.agents, [address.to_string()]);
    tokio::select! {
        why = one.keep_joining(&join, "dc1") => panic!("{why}"),
        () = one.answered() => {}
    }
    assert_eq!(one.members().len(), 1);
    assert!(
        *one.knows_pool().borrow(),
        "a server need not wait for others"
    );
}

#[tokio::test]
async fn an_agent_that_joins_itself_waits_for_the_others() {
    let (one, mut join, _) = start(10, "127.0.0.1").await;
    join.agents.push("127.0.0.1:1".to_owned());
    tokio::select! {
        why = one.keep_joining(&join, "dc1") => panic!("{why}"),
        () = one.answered() => {}
    }
    assert!(!*one.knows_pool().borrow());
}

/// Without another server, the agents of the configuration are joined again and again.
#[tokio::test]
async fn an_agent_looks_for_servers_until_one_answers() {
    let (one, _, address) = start(5, "127.0.0.1").await;
    let (two, join, _) = start(6, &address.to_string()).await;
    let mut answers = 0;
    let mut changes = two.has_answer.subscribe();
    let count = async {
        while answers < 3 {
            changes.changed().await.unwrap();
            answers += 1;
        }
    };
    tokio::select! {
        // The other agent is a server, but not of this datacenter.
        why = two.keep_joining(&join, "dc2") => panic!("{why}"),
        () = count => {}
    }
    assert_eq!(one.members().len(), 2);
}

#[tokio::test]
async fn a_server_that_has_replaced_consul_joins_only_while_it_is_unsettled() {
    let (pool, ..) = start(12, "127.0.0.1").await;
    let attempts = watch::Sender::new(());
    let join = || {
        let attempt = attempts.subscribe();
        async move {
            pending::<()>().await;
            drop(attempt)
        }
    };
    let mut joins = std::pin::pin!(consul_agents::join_until_settled(&pool, join));
    for (is_settled, running) in [(false, 1), (true, 0), (false, 1)] {
        pool.is_settled.send_replace(is_settled);
        assert!(futures_util::FutureExt::now_or_never(joins.as_mut()).is_none());
        assert_eq!(attempts.receiver_count(), running);
    }
}

#[tokio::test]
async fn an_agent_of_another_datacenter_learns_what_to_correct() {
    let (_one, _, address) = start(7, "127.0.0.1").await;
    let config = tribune_fixtures::config("datacenter = \"dc2\" bind_addr = \"127.0.0.1\"");
    let sockets = GossipSockets::bind(([127, 0, 0, 1], free_port()).into()).unwrap();
    let bind = sockets.address().unwrap();
    let identity = Identity::fresh(None);
    let two = LanPool::start(&config, &identity, Some((bind, sockets))).unwrap();
    two.join(address).await.unwrap_err();
    let why = two.why_alone().unwrap();
    assert!(
        why.ends_with("need the same datacenter: correct it, or retry_join"),
        "{why}"
    );
}

#[tokio::test]
async fn an_agent_that_finds_no_other_gives_up() {
    let (one, mut join, _) = start(3, "127.0.0.1:1").await;
    join.retry_max = 3;
    let why = one.keep_joining(&join, "dc1").await.to_string();
    assert_eq!(
        why,
        "no address in retry_join answered within retry_max = 3 intervals"
    );
}
