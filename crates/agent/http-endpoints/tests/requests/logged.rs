//! What requests write to the log.

use tribune_config::runtime::LogLevel;

use super::memory::{Agent, ask, log};

/// The log lines about the agent's own services and checks.
#[tokio::test]
async fn changes_of_services_and_checks_are_logged_with_their_reason() {
    // With one subscriber only, the thread of another test could turn a log line off for all.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let log = log("error");
    let mut listening = log.listen(LogLevel::Info, false).unwrap();
    let _logger = tracing::subscriber::set_default(log.clone());
    let agent = Agent::start().await;
    let service = r#"{"Name":"web","Check":{"CheckID":"http","TTL":"10s"}}"#;
    for (request, body) in [
        ("PUT /v1/agent/service/register", service),
        ("PUT /v1/agent/service/register", service),
        (
            "PUT /v1/agent/service/register",
            &service.replace("10s", "20s"),
        ),
        (
            "PUT /v1/agent/service/register",
            r#"{"Name":"web","Port":81,"Tags":["a"],"Meta":{"b":"c"}}"#,
        ),
        ("PUT /v1/agent/check/pass/http", ""),
        (
            "PUT /v1/agent/check/fail/http?note=connection%20refused%0Adetails",
            "",
        ),
        ("PUT /v1/agent/check/fail/http?note=another%20text", ""),
        (
            "PUT /v1/agent/service/maintenance/web?enable=true&reason=upgrade",
            "",
        ),
        ("PUT /v1/agent/service/maintenance/web?enable=false", ""),
        ("PUT /v1/agent/service/deregister/web", ""),
        ("PUT /v1/agent/maintenance?enable=true", ""),
    ] {
        assert_eq!(ask(&agent.api, request, body).await.0, 200, "{request}");
    }
    agent.stop().await;
    let text = String::from_utf8(
        std::iter::from_fn(|| listening.lines.try_recv().ok())
            .flatten()
            .collect(),
    )
    .unwrap();
    let lines: Vec<String> = text
        .lines()
        .map(|line| {
            let (head, message) = line.split_once(": ").unwrap();
            format!("{} {message}", head.split(' ').nth(1).unwrap())
        })
        .collect();
    assert_eq!(
        lines,
        [
            "[INFO] check registered: check=t",
            "[INFO] service registered: service=web name=web",
            "[INFO] check registered: service=web check=http",
            "[INFO] check registration changed: check=http changed=TTL",
            "[INFO] service registration changed: service=web \
             changed=\"Meta: none -> b=c; Port: 0 -> 81; Tags: none -> a\"",
            "[INFO] check is now passing: service=web check=http",
            "[WARN] check is now critical: connection refused: service=web check=http",
            "[INFO] maintenance mode enabled: service=web reason=upgrade",
            "[INFO] maintenance mode disabled: service=web",
            "[INFO] service deregistered: service=web",
            "[INFO] check deregistered: service=web check=http",
            "[INFO] maintenance mode enabled: reason=\"Maintenance mode is enabled for this node, \
             but no reason was provided. This is a default message.\"",
        ]
    );
}
