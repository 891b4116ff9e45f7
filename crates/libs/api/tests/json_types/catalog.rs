//! How services and registrations of the catalog are written and read.

use tribune_api::catalog::{CatalogRegistration, NodeService, Weights};
use tribune_api::decode::{Unknown, decode};
use tribune_api::json::{Layout, to_json};

#[test]
fn a_service_prints_its_fields_in_order_and_leaves_out_the_empty_ones() {
    let service = NodeService {
        id: "tx".into(),
        service: "tx".into(),
        port: 1,
        weights: Some(Weights::ONE),
        ..NodeService::default()
    };
    let expected = concat!(
        r#"{"ID":"tx","Service":"tx","Tags":null,"Address":"","Meta":null,"Port":1,"#,
        r#""Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"#,
        r#""Proxy":{"Mode":"","MeshGateway":{},"Expose":{}},"Connect":{},"PeerName":"","#,
        r#""CreateIndex":0,"ModifyIndex":0}"#
    );
    assert_eq!(
        String::from_utf8_lossy(&to_json(&service, Layout::Compact)),
        expected
    );
}

#[test]
fn a_registration_of_all_parts_decodes() {
    let body = br#"{"Node":"ext","Address":"127.0.0.7","NodeMeta":{"env":"prod"},
        "Service":{"ID":"db1","Service":"db","Tags":["primary"],"Port":5432,"Meta":{"v":"1"}},
        "Check":{"CheckID":"service:db1","Name":"db check","Status":"passing",
        "ServiceID":"db1","Notes":"n","Output":"o",
        "Definition":{"HTTP":"http://x","Interval":"10s","Whatever":1}}}"#;
    let asked: CatalogRegistration = decode(body, Unknown::Refuse).unwrap();
    let service = asked.service.unwrap();
    assert_eq!((service.id.as_str(), service.port), ("db1", 5432));
    assert_eq!(asked.check.unwrap().definition.interval.0, 10_000_000_000);
}

#[test]
fn an_unknown_field_of_a_registration_is_refused() {
    for body in [
        r#"{"Nope":1}"#,
        r#"{"Service":{"Nope":1}}"#,
        r#"{"Check":{"Nope":1}}"#,
    ] {
        assert!(decode::<CatalogRegistration>(body.as_bytes(), Unknown::Refuse).is_err());
    }
}
