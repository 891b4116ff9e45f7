//! What `/v1/connect/traffic` makes of the calls that proxies have reported.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tribune_cluster::SignalOutcome;
use tribune_cluster::server_call::{CallOutcome, MeshOutcome};
use tribune_mesh_model::intention::Verdict;
use tribune_mesh_model::traffic::CallFailure;
use tribune_state::mesh_traffic::{CallSummary, Failing, FailureCause, PairCalls, PairList};

use super::memory::{DEFAULT_CONFIG, api_of, ask};
use super::scripted::ScriptedCluster;

/// The pair in the response, if the leader knows only these calls and there is no intention.
async fn shown_pair(calls: PairCalls, default: Verdict) -> Value {
    let denies_by_default = default == Verdict::Deny;
    let status = MeshOutcome::Status {
        denies_by_default,
        rotation_spread: Duration::ZERO,
    };
    let list = PairList {
        pairs: vec![calls],
        ..PairList::default()
    };
    let cluster = ScriptedCluster {
        on_call: Box::new(move |_| Ok(CallOutcome::Mesh(status.clone()))),
        on_signal: SignalOutcome::Calls(Box::new(list)),
        ..ScriptedCluster::default()
    };
    let api = api_of(DEFAULT_CONFIG.clone(), Arc::new(cluster));
    let (status, text) = ask(&api, "GET /v1/connect/traffic", "").await;
    assert_eq!(status, 200, "{text}");
    text.parse::<Value>().unwrap()["Pairs"][0].take()
}

#[tokio::test]
async fn the_failures_of_an_earlier_proxy_get_their_true_cause() {
    use FailureCause::{ApplicationDown, Broken, ErrorResponses};
    for (reported, p50_us, verdict, expected) in [
        (ErrorResponses, None, Verdict::Allow, Some(ApplicationDown)),
        (
            ErrorResponses,
            Some(100),
            Verdict::Allow,
            Some(ErrorResponses),
        ),
        (Broken, None, Verdict::Allow, Some(Broken)),
        (Broken, None, Verdict::Deny, None),
    ] {
        let calls = PairCalls {
            source: "web".to_owned(),
            destination: "db".to_owned(),
            minute: CallSummary {
                p50_us,
                ..CallSummary::default()
            },
            failing: Some(Failing {
                since_ms: 1,
                cause: reported,
            }),
            ..PairCalls::default()
        };
        let pair = shown_pair(calls, verdict).await;
        assert_eq!(pair["Source"], "web");
        assert_eq!(pair["Cause"].as_str(), expected.map(FailureCause::text));
        let code = serde_json::to_value(expected.map(CallFailure::from)).unwrap();
        assert_eq!(pair["CauseCode"], code);
    }
}
