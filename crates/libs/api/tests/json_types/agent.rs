//! How the services and checks that are registered with an agent are read.

use serde_json::Value;
use tribune_api::agent::{CheckRegistration, ServiceDefinition};
use tribune_api::decode::{Unknown, decode};
use tribune_api::duration::GoDuration;

fn service(body: &str) -> Result<ServiceDefinition, String> {
    decode(body.as_bytes(), Unknown::Refuse).map_err(|error| error.to_string())
}

fn check(body: &str) -> Result<CheckRegistration, String> {
    decode(body.as_bytes(), Unknown::Refuse).map_err(|error| error.to_string())
}

#[test]
fn the_check_of_the_getting_started_program_decodes() {
    let found = service(
        r#"{"ID":"my-service","Name":"my-service","Tags":["web"],"Port":8080,
        "Check":{"Interval":"10s","Timeout":"2s","DeregisterCriticalServiceAfter":"10s"}}"#,
    );
    let check = found.unwrap().check.unwrap();
    let seconds = [
        check.interval,
        check.timeout,
        check.deregister_critical_service_after,
    ]
    .map(|span| span.0 / GoDuration::SECOND.0);
    assert_eq!(seconds, [10, 2, 10]);
}

#[test]
fn snake_case_and_any_case_are_accepted() {
    let found = service(
        r#"{"name":"snake","id":"snake1","enable_tag_override":true,
        "tagged_addresses":{"wan":{"address":"127.0.0.8","port":9}},"TAGS":["A"]}"#,
    );
    let found = found.unwrap();
    assert!(found.enable_tag_override);
    assert_eq!(found.tagged_addresses.unwrap()["wan"].port, 9);
    assert_eq!(found.tags, Some(vec!["A".into()]));
}

#[test]
fn the_id_of_a_check_is_checkid_in_a_service_and_id_elsewhere() {
    let of_service = service(r#"{"Name":"a","Checks":[{"CheckID":"c1","TTL":"30s"}]}"#);
    assert_eq!(of_service.unwrap().checks.unwrap()[0].check_id, "c1");
    let alone = check(r#"{"ID":"h","Name":"n","TTL":"1s","ServiceID":"web1"}"#).unwrap();
    assert_eq!(
        (alone.id.as_str(), alone.service_id.as_str()),
        ("h", "web1")
    );
    assert_eq!(alone.into_definition().check_id, "h");
    for (body, field) in [
        (r#"{"CheckID":"two","Name":"both"}"#, "CheckID"),
        (r#"{"check_id":"two"}"#, "check_id"),
        (r#"{"output_max_size":5}"#, "output_max_size"),
    ] {
        assert_eq!(check(body), Err(format!("json: unknown field \"{field}\"")));
    }
}

#[test]
fn every_key_of_a_check_has_its_place() {
    let body = r#"{"Name":"x","Status":"s","Notes":"n","ScriptArgs":["a"],"HTTP":"h",
        "Header":{"A":["b"]},"Method":"M","Body":"B","DisableRedirects":true,"TCP":"t",
        "TCPUseTLS":true,"UDP":"u","GRPC":"g","GRPCUseTLS":true,"H2PING":"p",
        "H2PingUseTLS":false,"OSService":"o","DockerContainerID":"d","Shell":"s",
        "AliasNode":"an","AliasService":"as","Interval":600000000000,"Timeout":"1s",
        "TTL":"1s","TLSServerName":"t","TLSSkipVerify":true,"SuccessBeforePassing":1,
        "FailuresBeforeWarning":2,"FailuresBeforeCritical":3,
        "DeregisterCriticalServiceAfter":"90m","OutputMaxSize":10}"#;
    let found = check(body).unwrap();
    let written: Value = serde_json::to_value(&found).unwrap();
    let given: Value = serde_json::from_str(body).unwrap();
    let names = |value: &Value| {
        let mut names: Vec<_> = value.as_object().unwrap().keys().cloned().collect();
        names.sort();
        names
    };
    assert_eq!(names(&written), names(&given));
}
