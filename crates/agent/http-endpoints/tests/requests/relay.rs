//! Slow requests between agents do not delay the others.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;
use tribune_cluster::Signal;
use tribune_cluster::relay::{NodeWork, Relay, RelayedRequest};
use tribune_http_api::api::separate_balancers::Sender;
use tribune_http_api::relay;
use tribune_http_endpoints::ROUTES;
use tribune_routes::inquiry::Inquiry;
use tribune_routes::report::RoutesQuery;
use tribune_state::Caller;
use uuid::Uuid;

use crate::memory::{Agent, api_of, config, parts};
use crate::scripted::ScriptedCluster;

/// Shorter than the interval at which an agent polls the leader.
const MOMENT: Duration = Duration::from_millis(50);

/// Runs `tasks` for `time` on the paused clock, and checks that none of them ends.
async fn run_for(tasks: &mut JoinSet<()>, time: Duration) {
    assert!(timeout(time, tasks.join_next()).await.is_err());
}

fn request(work: NodeWork) -> RelayedRequest {
    RelayedRequest {
        id: Uuid::new_v4(),
        node: "node1".into(),
        instance: None,
        work,
    }
}

fn inquiry() -> RelayedRequest {
    let inquiry = Inquiry::Routes(RoutesQuery::default());
    request(NodeWork::FrontDoors(
        serde_json::to_string(&inquiry).unwrap(),
    ))
}

/// Returns the messages for the relay that the agent has sent to the leader.
fn sent(cluster: &ScriptedCluster) -> Vec<Relay> {
    let mut messages = Vec::new();
    for signal in cluster.signals.lock().unwrap().iter() {
        if let Signal::Relay(message) = signal {
            messages.push(Relay::clone(message));
        }
    }
    messages
}

fn answered(cluster: &ScriptedCluster) -> Vec<Uuid> {
    let answered_id = |message| match message {
        Relay::Answer { id, .. } => Some(id),
        _ => None,
    };
    sent(cluster).into_iter().filter_map(answered_id).collect()
}

#[tokio::test(start_paused = true)]
async fn unanswered_inquiries_leave_room_for_other_reads() {
    let cluster = Arc::new(ScriptedCluster::default());
    let api = api_of(config(""), cluster.clone());
    let mut tasks = JoinSet::new();
    let ask = |request| {
        let api = api.clone();
        async move { drop(relay::ask(&api, &Caller::Anonymous, request).await) }
    };
    for _ in 0..64 {
        tasks.spawn(ask(inquiry()));
    }
    run_for(&mut tasks, MOMENT).await;
    assert_eq!(sent(&cluster).len(), 16);

    let read = request(NodeWork::Runs);
    tasks.spawn(ask(read.clone()));
    run_for(&mut tasks, MOMENT).await;
    assert_eq!(sent(&cluster).last(), Some(&Relay::Ask(read)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_read_runs_once_and_does_not_delay_maintenance() {
    let cluster = Arc::new(ScriptedCluster::default());
    let agent = Agent::in_cluster(ROUTES, parts(), cluster.clone()).await;
    let silent_balancer = Sender {
        id: "lb1".to_owned(),
        caller: Caller::Anonymous,
        address: Ipv4Addr::LOCALHOST.into(),
        has_front_door: true,
        may_see_urls: true,
    };
    let balancers = &agent.api.monitoring.separate_balancers;
    balancers.note_report(&silent_balancer).unwrap();
    let api = agent.api.clone();
    let mut tasks = JoinSet::new();
    tasks.spawn(relay::serve(move || api.clone()));

    let slow = inquiry();
    let maintenance = request(NodeWork::Maintain {
        enable: true,
        reason: String::new(),
    });
    for request in [&slow, &maintenance] {
        cluster.relayed.lock().unwrap().push(request.clone());
        agent.api.relays.has_request.notify_one();
        run_for(&mut tasks, MOMENT).await;
    }
    assert_eq!(answered(&cluster), [maintenance.id]);

    run_for(&mut tasks, Duration::from_secs(10)).await;
    assert_eq!(answered(&cluster), [maintenance.id, slow.id]);
    agent.stop().await;
}
