//! The address of an instance, and how the definition of a check is written.

use tribune_api::duration::GoDuration;
use tribune_api::health::{CheckServiceNode, HealthCheckDefinition};
use tribune_api::json::{Layout, to_json};

#[test]
fn an_instance_is_called_at_its_own_address_or_at_its_nodes() {
    let mut instance = CheckServiceNode::default();
    instance.node.address = "127.0.0.1".into();
    instance.service.port = 80;
    assert_eq!(instance.address(), "127.0.0.1:80");
    instance.service.address = "::1".into();
    assert_eq!(instance.address(), "[::1]:80");
}

#[test]
fn an_empty_definition_prints_as_an_empty_object() {
    let text = to_json(&HealthCheckDefinition::default(), Layout::Compact);
    assert_eq!(text, b"{}");
}

#[test]
fn durations_of_a_definition_print_as_texts() {
    let definition = HealthCheckDefinition {
        interval: GoDuration(10_000_000_000),
        deregister_critical_service_after: GoDuration(5_400_000_000_000),
        ..HealthCheckDefinition::default()
    };
    let text = to_json(&definition, Layout::Compact);
    let expected = r#"{"Interval":"10s","DeregisterCriticalServiceAfter":"1h30m0s"}"#;
    assert_eq!(String::from_utf8_lossy(&text), expected);
}
