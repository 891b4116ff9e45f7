//! A new session waits for the registration of its node.

use std::sync::{Arc, Mutex};

use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{
    Cluster, ClusterError, ClusterStatus, Consistency, Memory, Pending, Read, Signal,
    SignalOutcome, Status, Upkeep, Write,
};
use tribune_fixtures::{MemoryCluster, config};
use tribune_http_api::Api;
use tribune_membership::LanPool;
use tribune_server::Identity;
use tribune_state::catalog::{CatalogCommand, NodeRow, Register, serf_health};
use tribune_state::{Caller, Command, Outcome, Query, Rights};

use super::memory::{ask, parts};

/// A cluster that learns of an agent in steps, one for each read that waits for a change.
struct LearningCluster(MemoryCluster, Mutex<Vec<Register>>);

impl Cluster for LearningCluster {
    fn propose(
        &self,
        command: Command,
        write: Write,
    ) -> Pending<'_, Result<Outcome, ClusterError>> {
        self.0.propose(command, write)
    }

    fn ask(
        &self,
        query: Query,
        read: Read,
    ) -> Pending<'_, Result<Arc<SharedAnswer>, ClusterError>> {
        Box::pin(async move {
            if read.wait.is_some() {
                let next = self.1.lock().unwrap().pop().expect("one more step");
                let command = Command::Catalog(CatalogCommand::Register(Box::new(next)));
                self.0.propose(command, Write::default()).await?;
            }
            self.0.ask(query, Read::default()).await
        })
    }

    fn memory(&self, caller: &tribune_state::Caller) -> Arc<dyn Memory> {
        self.0.memory(caller)
    }

    fn signal(
        &self,
        signal: Signal,
        caller: Caller,
    ) -> Pending<'_, Result<SignalOutcome, ClusterError>> {
        self.0.signal(signal, caller)
    }

    fn rights(&self, _: Caller, _: Consistency) -> Pending<'_, Result<Rights, ClusterError>> {
        Box::pin(async { Ok(Rights::All) })
    }
}

impl ClusterStatus for LearningCluster {
    fn status(&self) -> Status {
        self.0.status()
    }
}

impl Upkeep for LearningCluster {}

#[tokio::test]
async fn a_session_waits_until_its_agent_is_registered() {
    let node = NodeRow { node: "node1".into(), address: "10.0.0.1".into(), ..NodeRow::default() };
    let register = |health: Option<bool>| {
        let checks = health.map(|is_alive| serf_health("node1".into(), is_alive));
        let checks = checks.into_iter().collect();
        Register { node: node.clone(), skip_node_update: false, service: None, checks }
    };
    let steps = vec![register(Some(true)), register(Some(false)), register(None)];
    let cluster = Arc::new(LearningCluster(MemoryCluster::new(), Mutex::new(steps)));
    let free = tribune_testkit::free_port();
    let config = config(&format!("bind_addr = \"127.0.0.1\" ports {{ serf_lan = {free} }}"));
    let pool = LanPool::open(&config, &Identity::fresh(None)).await.unwrap().into();
    let mut parts = parts();
    parts.membership.lan = pool;
    let api = Arc::new(Api::new(crate::ROUTES, config, cluster.clone(), None, parts));
    // Nobody registers these.
    for (body, why) in [
        (r#"{"Node": "stranger"}"#, "Missing node registration"),
        (r#"{"Node": "stranger", "Checks": ["web"]}"#, "Missing node registration"),
    ] {
        let (status, text) = ask(&api, "PUT /v1/session/create", body).await;
        assert_eq!((status, text), (500, format!("apply failed: {why}")));
    }
    assert_eq!(cluster.1.lock().unwrap().len(), 3);
    let (status, text) = ask(&api, "PUT /v1/session/create", "{}").await;
    assert_eq!(status, 200, "{text}");
    assert!(cluster.1.lock().unwrap().is_empty());
}
