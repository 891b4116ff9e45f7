//! Rows keep every field of the types of the API.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tribune_api::catalog::{Node, NodeService};
use tribune_api::health::HealthCheck;
use tribune_api::schema::{Schema, Type};
use tribune_state::OtherFields;
use tribune_state::catalog::{CheckRow, NodeRow, ServiceRow, agent_service, service_node};

/// What only servers say.
const NOT_SHOWN: [&str; 3] = ["PeerName", "CreateIndex", "ModifyIndex"];

/// A value that differs from its type's default, with text `x` and number 7 wherever it can.
fn full(schema: &Schema, of: &Type, depth: usize) -> Value {
    match of {
        Type::Bool => true.into(),
        Type::Whole(..) => 7.into(),
        Type::Float => 7.5.into(),
        Type::Text => "x".into(),
        Type::Custom => "7s".into(),
        Type::List(item) => vec![full(schema, item, depth)].into(),
        Type::Map(entry) => Map::from_iter([("x".to_owned(), full(schema, entry, depth))]).into(),
        Type::Object(name) => {
            let fields = schema.fields(name).iter().filter(|_| depth > 0);
            let fields = fields.filter(|field| field.names[0] != "SidecarService");
            let member = |field: &tribune_api::schema::Field| {
                (
                    field.names[0].to_owned(),
                    full(schema, &field.holds, depth - 1),
                )
            };
            Value::Object(fields.map(member).collect())
        }
    }
}

fn sent<T: DeserializeOwned>() -> T {
    let schema = Schema::of::<T>();
    serde_json::from_value(full(&schema, &schema.root, 9)).unwrap()
}

#[test]
fn every_field_of_a_service_is_in_each_form_that_shows_it() {
    let sent: NodeService = sent();
    let row = ServiceRow::from(sent.clone());
    assert_eq!(NodeService::from(&row), sent);
    let members = serde_json::to_value(&sent).unwrap();
    let flat = serde_json::to_value(service_node(&NodeRow::default(), &row)).unwrap();
    let row = ServiceRow {
        kind: "connect-proxy".into(),
        ..row
    };
    let of_agent = serde_json::to_value(agent_service(&row, "dc1")).unwrap();
    for (name, member) in members.as_object().unwrap() {
        if NOT_SHOWN.contains(&name.as_str()) || name == "Kind" {
            continue;
        }
        assert_eq!(of_agent.get(name), Some(member), "{name}");
        let name = if name == "Service" { "Name" } else { name };
        let flat = flat.get(format!("Service{name}")).or(flat.get(name));
        assert_eq!(flat, Some(member), "{name}");
    }
}

#[test]
fn every_field_of_checks_and_nodes_survives_the_conversion() {
    let check: HealthCheck = sent();
    assert_eq!(HealthCheck::from(&CheckRow::from(check.clone())), check);
    let node = Node {
        partition: String::new(),
        peer_name: String::new(),
        ..sent()
    };
    assert_eq!(Node::from(&NodeRow::from(node.clone())), node);
}

#[test]
fn defaults_take_no_memory() {
    assert_eq!(
        ServiceRow::from(NodeService::default()),
        ServiceRow::default()
    );
    assert_eq!(OtherFields::of(&HealthCheck::default()).0.as_ref(), "");
    let check = HealthCheck {
        exposed_port: 1,
        ..HealthCheck::default()
    };
    assert_eq!(OtherFields::of(&check).0.as_ref(), r#"{"ExposedPort":1}"#);
}
