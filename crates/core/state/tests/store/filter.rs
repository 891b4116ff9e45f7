//! Tests of the language against recorded answers of the public library, and of our models.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tribune_api::schema::Type;
use tribune_state::OtherFields;
use tribune_state::catalog::{
    Address, CheckRow, CheckStatus, Instance, Locality, NodeInfo, NodeRow, ServiceRow,
    TaggedAddresses, Weights,
};
use tribune_state::filter::{
    Budget, CHECK, FILTER_BYTES_MAX, Filter, FilterError, INSTANCE, Model, NODE, NODE_INFO,
    NODE_SERVICE, SERVICE_NODE,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Item {
    text: String,
    int: i64,
    flag: bool,
    tags: Vec<String>,
    meta: BTreeMap<String, String>,
    addrs: BTreeMap<String, Part>,
    sub: Sub,
    #[serde(rename = "PUps")]
    pups: Vec<Part>,
    uint: u16,
    kind: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Sub {
    mode: String,
    ups: Vec<Part>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Part {
    name: String,
    address: String,
    port: i64,
}

static ITEM: Model = Model::new::<Item>("item", |name| vec![name]);

/// A row that has all its fields as JSON.
#[derive(Serialize)]
struct Row {
    #[serde(rename = "*")]
    other: OtherFields,
}

fn row(json: &Json) -> Row {
    Row {
        other: OtherFields(json.to_string().into()),
    }
}

/// The rows that the answers in testdata/filter.jsonl were made with.
fn items() -> [Row; 2] {
    let full = json!({
        "Text": "web", "Int": 80, "Flag": true, "Tags": ["a", "Prod"],
        "Meta": {"k": "v", "x-y": "z"},
        "Addrs": {
            "lan": {"Address": "1.2.3.4", "Port": 80},
            "wan": {"Address": "5.6.7.8", "Port": 81},
        },
        "Sub": {"Mode": "direct", "Ups": [{"Name": "db", "Port": 1}, {"Name": "cache", "Port": 2}]},
        "PUps": [{"Name": "db", "Port": 1}, {"Name": "cache", "Port": 2}],
        "Uint": 7, "Kind": "k",
    });
    [row(&Json::Null), row(&full)]
}

/// What the public library (bexpr 0.1.2) answers to each expression: an error's text, or whether
/// each item matches.
#[test]
fn recorded_expressions_have_the_recorded_results() {
    let recorded = include_str!("testdata/filter.jsonl");
    let mut count = 0;
    for line in recorded.lines() {
        let line: Json = serde_json::from_str(line).unwrap();
        let text = line["expr"].as_str().unwrap();
        let found = match Filter::new(text, &ITEM) {
            // Another library makes the texts about regular expressions.
            Err(FilterError::Regex { .. }) => json!("regex"),
            Err(error) => json!(error.to_string()),
            Ok(filter) => json!(items().map(|item| passes(&filter, &item))),
        };
        let expected = match &line["error"] {
            Json::Null => line["match"].clone(),
            Json::String(text) if text.contains("error parsing regexp") => json!("regex"),
            error => error.clone(),
        };
        assert_eq!(found, expected, "{text:?}");
        count += 1;
    }
    assert!(count > 300);
}

fn passes(filter: &Filter, row: &impl Serialize) -> bool {
    filter.matches(row, &Budget::default())
}

fn refused(text: &str, model: &'static Model) -> String {
    Filter::new(text, model).unwrap_err().to_string()
}

#[test]
fn a_filter_bomb_is_refused_quickly() {
    let deep = format!("{}Flag == true{}", "(".repeat(8_000), ")".repeat(8_000));
    assert_eq!(refused(&deep, &ITEM), "filter has more than 64 levels");
    let nots = format!("{}Flag == true", "not ".repeat(4_000));
    assert_eq!(refused(&nots, &ITEM), "filter has more than 64 levels");
    let open = "(".repeat(60);
    assert!(refused(&open, &ITEM).starts_with("1:61 (60): no match found"));
    let many = vec!["Int == 1"; 1_300].join(" or ");
    assert_eq!(refused(&many, &ITEM), "filter has more than 512 tests");
    let long = format!("Text == \"{}\"", "x".repeat(FILTER_BYTES_MAX));
    assert_eq!(refused(&long, &ITEM), "filter has more than 16384 bytes");
    let regexes = vec!["Text matches a"; 33].join(" or ");
    assert_eq!(
        refused(&regexes, &ITEM),
        "filter has more than 32 regular expressions"
    );
    let huge = "Text matches \"((((a{100}){100}){100}){100})\"";
    let text = "filter has more than 262144 bytes in a compiled regular expression";
    assert_eq!(refused(huge, &ITEM), text);
}

#[test]
fn a_huge_number_is_out_of_range_and_not_cut() {
    let digits = "9".repeat(400);
    let text = refused(&format!("Int == {digits}"), &ITEM);
    assert!(text.ends_with("value out of range"), "{text}");
    let text = refused("Uint == 65536", &ITEM);
    let expected = "Failed to coerce value \"65536\" for selector \"Uint\": \
                    strconv.ParseUint: parsing \"65536\": value out of range";
    assert_eq!(text, expected);
}

#[test]
fn filters_are_equal_by_text_and_model() {
    let one = Filter::new("Node == a", &NODE).unwrap();
    assert_eq!(one, Filter::new("Node == a", &NODE).unwrap());
    assert_ne!(one, Filter::new("Node == b", &NODE).unwrap());
    assert_ne!(one, Filter::new("Node == a", &CHECK).unwrap());
}

#[test]
fn an_unloaded_filter_is_loaded_again_when_it_is_needed() {
    let filter = Filter::new("Text matches `^w`", &ITEM).unwrap();
    let loaded = "Filter(item: \"Text matches `^w`\")";
    assert_eq!(format!("{filter:?}"), loaded);
    filter.clone().unload();
    assert_eq!(
        format!("{filter:?}"),
        "Filter(item: \"Text matches `^w`\", unloaded)"
    );
    assert!(passes(&filter, &row(&json!({"Text": "web"}))));
    assert_eq!(format!("{filter:?}"), loaded);
}

/// One selector for each field of a model that has one, with what it finds.
fn selectors(model: &Model, of: &Type, path: &str, found: &mut Vec<(String, Type)>) {
    let (of, within) = match of {
        Type::List(item) => (&**item, path.to_owned()),
        Type::Map(entry) => (&**entry, format!("{path}.lan")),
        other => (other, path.to_owned()),
    };
    let Type::Object(object) = of else { return };
    for field in model.schema.fields(object) {
        let Some((name, field)) = model.field(object, field.names[0]) else {
            continue;
        };
        let path = if within.is_empty() {
            name.to_owned()
        } else {
            format!("{within}.{name}")
        };
        found.push((path.clone(), field.holds.clone()));
        selectors(model, &field.holds, &path, found);
    }
}

/// An odd value of each field that can be selected is found by its selector, and by no other.
fn agree(model: &'static Model, row: &impl Serialize) {
    let mut all = Vec::new();
    selectors(model, &model.schema.root, "", &mut all);
    assert!(all.len() > 10, "{}", model.name);
    for (selector, holds) in all {
        if selector.contains("PeerName") && !selector.starts_with("Service.") {
            continue; // Nodes have none here.
        }
        let text = match holds {
            Type::Text => format!("{selector} == \"x\""),
            Type::Bool => format!("{selector} == true"),
            Type::Whole(..) => format!("{selector} == 7"),
            Type::List(item) if *item == Type::Text => format!("x in {selector}"),
            Type::List(_) => format!("{selector} is not empty"),
            Type::Map(_) => format!("lan in {selector}"),
            _ => continue,
        };
        let filter = Filter::new(&text, model).unwrap();
        assert!(passes(&filter, row), "{}: {text}", model.name);
    }
}

fn full_rows() -> (NodeRow, ServiceRow, CheckRow) {
    let x = || "x".to_owned();
    let pairs = || Some(BTreeMap::from([("lan".to_owned(), x())]).into());
    let locality = Some(Box::new(Locality {
        region: x(),
        zone: x(),
    }));
    let upstream = json!({
        "DestinationType": "x", "DestinationNamespace": "x", "DestinationPartition": "x",
        "DestinationPeer": "x", "DestinationName": "x", "Datacenter": "x",
        "DestinationPort": "x",
        "LocalBindAddress": "x", "LocalBindPort": 7, "LocalBindSocketPath": "x",
        "LocalBindSocketMode": "x", "CentrallyConfigured": true, "MeshGateway": {"Mode": "x"},
    });
    let path = json!({
        "ListenerPort": 7, "Path": "x", "LocalPathPort": 7, "Protocol": "x",
        "ParsedFromCheck": true,
    });
    let other = json!({
        "Ports": [{"Name": "x", "Port": 7, "Default": true}],
        "SocketPath": "x", "EnableTagOverride": true, "PeerName": "x",
        "Locality": {"Region": "x", "Zone": "x"},
        "Connect": {"Native": true},
        "Proxy": {
            "DestinationServiceName": "x", "DestinationServiceID": "x",
            "LocalServiceAddress": "x", "LocalServicePort": 7, "LocalServiceSocketPath": "x",
            "Mode": "x", "MeshGateway": {"Mode": "x"}, "Upstreams": [upstream],
            "Expose": {"Checks": true, "Paths": [path]},
            "TransparentProxy": {"OutboundListenerPort": 7, "DialedDirectly": true},
        },
    });
    let node = NodeRow {
        id: x(),
        node: "x".into(),
        address: x(),
        datacenter: x(),
        tagged_addresses: pairs(),
        meta: pairs(),
        locality,
        ..NodeRow::default()
    };
    let service = ServiceRow {
        kind: "x".into(),
        id: "x".into(),
        service: "x".into(),
        tags: Some([x()].into()),
        address: "x".into(),
        tagged_addresses: lan(Address {
            address: "x".into(),
            port: 7,
        }),
        meta: pairs(),
        port: 7,
        weights: Weights {
            passing: 7,
            warning: 7,
        },
        other: OtherFields(other.to_string().into()),
        ..ServiceRow::default()
    };
    let check = CheckRow {
        node: "x".into(),
        id: "x".into(),
        name: "x".into(),
        status: CheckStatus::Other(x()),
        notes: "x".into(),
        output: x(),
        service_id: "x".into(),
        service_name: "x".into(),
        service_tags: Some([x()].into()),
        kind: "x".into(),
        interval: "x".into(),
        timeout: "x".into(),
        other: OtherFields(r#"{"ExposedPort":7,"PeerName":"x"}"#.into()),
        ..CheckRow::default()
    };
    (node, service, check)
}

fn lan(address: Address) -> Option<TaggedAddresses> {
    Some(BTreeMap::from([("lan".to_owned(), address)]).into())
}

#[test]
fn every_model_agrees_with_its_rows() {
    let (node, service, check) = full_rows();
    agree(&NODE_SERVICE, &service);
    agree(&CHECK, &check);
    let node = Arc::new(node);
    let service = Arc::new(service);
    let check = Arc::new(check);
    let info = NodeInfo {
        node: node.clone(),
        services: vec![service.clone()],
        checks: vec![check.clone()],
    };
    agree(&NODE_INFO, &info);
    let instance = Instance {
        node,
        service,
        checks: vec![check].into(),
    };
    agree(&INSTANCE, &instance);
    agree(&SERVICE_NODE, &instance);
}

#[test]
fn the_model_selects_every_field_of_a_service() {
    let other = json!({
        "Ports": [{"Name": "http", "Port": 83, "Default": true}],
        "Locality": {"Region": "r", "Zone": "z"},
        "Connect": {"Native": true},
        "Proxy": {
            "Upstreams": [{"DestinationName": "db", "LocalBindPort": 81}],
            "Expose": {"Paths": [{"Path": "/x", "ListenerPort": 82, "ParsedFromCheck": false}]},
        },
    });
    let service = ServiceRow {
        tagged_addresses: lan(Address::default()),
        other: OtherFields(other.to_string().into()),
        ..ServiceRow::default()
    };
    let locality = Some(Box::new(Locality {
        region: "r".into(),
        zone: "z".into(),
    }));
    let node = NodeRow {
        locality,
        ..NodeRow::default()
    };
    let check = CheckRow {
        status: CheckStatus::Warning,
        ..CheckRow::default()
    };
    let instance = Instance {
        node: node.into(),
        service: service.into(),
        checks: vec![Arc::new(check)].into(),
    };
    for (text, expected) in [
        ("Service.Proxy.Upstreams.DestinationName == db", true),
        ("Service.Proxy.Upstreams.LocalBindPort == 80", false),
        ("Service.Proxy.Upstreams is empty", false),
        ("Service.Proxy.Expose.Paths.ListenerPort == 82", true),
        ("Service.Proxy.Mode == \"\"", true),
        (
            "Service.Ports.Name == http and Service.Ports.Default == true",
            true,
        ),
        ("Service.TaggedAddresses.lan.Port == 0", true),
        ("Service.TaggedAddresses.wan.Port == 0", false),
        ("lan in Service.TaggedAddresses", true),
        ("Service.Connect.Native == true", true),
        (
            "Service.Locality.Zone == z and Node.Locality.Region == r",
            true,
        ),
        ("Service.Weights.Passing == 1", true),
        ("Checks.Status == warning", true),
    ] {
        let filter = Filter::new(text, &INSTANCE).unwrap();
        assert_eq!(passes(&filter, &instance), expected, "{text}");
    }
    let bare = Instance {
        service: Arc::new(ServiceRow::default()),
        ..instance
    };
    let filter = Filter::new("Service.Locality.Zone == z", &INSTANCE).unwrap();
    assert!(
        !passes(&filter, &bare),
        "what has no locality is in no zone"
    );
}

fn noise() -> impl Strategy<Value = String> {
    let token = prop::sample::select(vec![
        "Text",
        "Int",
        "Meta.k",
        "Tags",
        "PUps.Name",
        "==",
        "!=",
        "in",
        "not",
        "is",
        "empty",
        "and",
        "or",
        "matches",
        "contains",
        "(",
        ")",
        "[",
        "]",
        "\"",
        "`",
        "\"web\"",
        "80",
        "-",
        "0",
        ".",
        " ",
        "\n",
        "é",
        "\\",
        "(?i",
        "a{9999}",
    ]);
    prop::collection::vec(token, 0..40).prop_map(|tokens| tokens.concat())
}

proptest! {
    #[test]
    fn any_text_is_a_filter_or_an_error(text in any::<String>()) {
        if let Ok(filter) = Filter::new(&text, &ITEM) {
            let _ = items().map(|item| passes(&filter, &item));
        }
    }

    #[test]
    fn any_text_like_a_filter_is_a_filter_or_an_error(text in noise()) {
        if let Ok(filter) = Filter::new(&text, &ITEM) {
            prop_assert_eq!(json!(filter), json!(["item", text]));
            let _ = items().map(|item| passes(&filter, &item));
        }
    }

    #[test]
    fn a_filter_and_its_negation_never_agree(left in 0..100_i64, port in 0..100_i64) {
        let row = row(&json!({"Int": port}));
        let text = format!("Int == {left} or Int == {}", left + 1);
        let filter = Filter::new(&text, &ITEM).unwrap();
        let opposite = Filter::new(&format!("not ({text})"), &ITEM).unwrap();
        prop_assert_eq!(passes(&filter, &row), port == left || port == left + 1);
        prop_assert_ne!(passes(&filter, &row), passes(&opposite, &row));
    }
}
