//! How long an agent without a front door waits for a server to list the others.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tribune_cluster::server_call::CallOutcome;
use tribune_routes::inquiry::FrontDoorList;
use tribune_routes::report::RoutesReport;

use crate::memory::{DEFAULT_CONFIG, api_of, ask};
use crate::scripted::ScriptedCluster;

#[tokio::test(start_paused = true)]
async fn an_agent_without_a_front_door_waits_15_seconds_for_a_slow_server() {
    for (server_time_s, expected_wait_s, is_complete) in [(14, 14, true), (60, 15, false)] {
        let cluster = ScriptedCluster {
            on_call: Box::new(|_| Ok(CallOutcome::Activities(r#"{"IsComplete": true}"#.into()))),
            call_time: Duration::from_secs(server_time_s),
            ..ScriptedCluster::default()
        };
        let api = api_of(DEFAULT_CONFIG.clone(), Arc::new(cluster));
        let began = Instant::now();
        let (status, text) = ask(&api, "GET /v1/load-balancers/routes", "").await;
        assert_eq!(status, 200, "{text}");
        assert_eq!(began.elapsed().as_secs(), expected_wait_s);
        let list: FrontDoorList<RoutesReport> = serde_json::from_slice(text.as_bytes()).unwrap();
        assert_eq!(list.is_complete, is_complete, "{text}");
    }
}
