//! Converts an API response to the value that a watch's handler receives, or that `watch` prints.
//! The value has the fields of the objects in Consul's Go client, in the same order.
//! A *template*, such as `NODE`, is a JSON object that lists those fields with their defaults, and
//! `shown` reshapes a response to match one.
//!
//! Invariant: a value depends only on the response, so equal values mean that nothing has changed.
//!
//! Source: transcripts/cli/watch.txt; for what is not recorded, what the Go client printed of the
//! same answers.

use std::sync::LazyLock;

use serde_json::{Value, json};
use tribune_api::agent::AgentService;
use tribune_api::decode::{Unknown, from_value};
use tribune_client::{Cause, Error};

use super::{Kind, WatchPlan};

/// Converts a response to the value of a watch. `last_event` is the index of the last event
/// delivered.
///
/// # Errors
/// If the response has an error status, or does not have the form that its endpoint returns.
pub(super) fn value(
    plan: &WatchPlan,
    status: u16,
    body: &[u8],
    last_event: u64,
) -> Result<Value, Error> {
    if status == 404 && matches!(plan.kind, Kind::Key | Kind::KeyPrefix) {
        return Ok(Value::Null);
    }
    if status != 200 {
        return Err(Error::refusal(status, body));
    }
    let decode_error = |cause: Cause| Error::Decode {
        path: plan.target.clone(),
        cause,
    };
    let unexpected = || decode_error("not of the expected form".to_owned().into());
    let mut answer: Value =
        serde_json::from_slice(body).map_err(|error| decode_error(error.into()))?;

    // Converts each row of a list. `null` counts as an empty list.
    let convert_rows = |list: &Value, convert_row: fn(&Value) -> Value| match list {
        Value::Array(rows) => Ok(rows.iter().map(convert_row).collect::<Vec<Value>>()),
        Value::Null => Ok(Vec::new()),
        _ => Err(unexpected()),
    };
    let converted: Value = match plan.kind {
        Kind::Key => {
            let pairs = convert_rows(&answer, |row| shown(&KV_PAIR, row))?;
            pairs.into_iter().next().unwrap_or_default()
        }
        Kind::KeyPrefix => convert_rows(&answer, |row| shown(&KV_PAIR, row))?.into(),
        Kind::Nodes => convert_rows(&answer, |row| shown(&NODE, row))?.into(),
        Kind::Service => convert_rows(&answer, instance)?.into(),
        Kind::Query => {
            let nodes = answer.get("Nodes").ok_or_else(unexpected)?;
            convert_rows(nodes, instance)?.into()
        }
        Kind::Checks => convert_rows(&answer, |row| shown(&CHECK, row))?.into(),
        Kind::Event => {
            let mut events = convert_rows(&answer, |row| shown(&EVENT, row))?;
            drop_delivered_events(&mut events, last_event);
            events.into()
        }
        Kind::AgentService => service(&answer),
        Kind::ConnectRoots => shown(&ROOTS, &answer),
        Kind::ConnectLeaf => answer,
        Kind::Services if answer.is_object() => {
            answer.sort_all_objects();
            answer
        }
        Kind::Services => return Err(unexpected()),
    };
    Ok(converted)
}

/// Removes the event with the index `last_event`, and all events before it. If no event has that
/// index, all are kept.
fn drop_delivered_events(events: &mut Vec<Value>, last_event: u64) {
    let is_last_delivered =
        |event: &Value| event["ID"].as_str().map(event_index) == Some(last_event);
    if let Some(position) = events.iter().rposition(is_last_delivered) {
        events.drain(..=position);
    }
}

/// Reshapes `value` to have the fields of `template`, in the template's order. The template's
/// values are the defaults for missing fields.
///
/// If a field's name ends in `?` in the template, the field is omitted when it equals its default.
/// If a field is `null` in the template, its map or list is copied without being reshaped.
/// A list in the template holds one item, which is the template for each row.
fn shown(template: &Value, value: &Value) -> Value {
    match (template, value) {
        (Value::Object(fields), Value::Null | Value::Object(_)) => {
            let mut object = serde_json::Map::new();
            for (name, default) in fields {
                let is_optional = name.ends_with('?');
                let name = name.strip_suffix('?').unwrap_or(name);
                let field = shown(default, &value[name]);
                if !is_optional || field != *default {
                    object.insert(name.to_owned(), field);
                }
            }
            Value::Object(object)
        }
        (Value::Array(_), Value::Array(rows)) => {
            rows.iter().map(|row| shown(&template[0], row)).collect()
        }
        (Value::Null, Value::Object(_)) => {
            // Go prints the keys of a map in sorted order.
            let mut map = value.clone();
            map.sort_all_objects();
            map
        }
        // A missing list stays `null`. A list in `template` only describes the shape of a row, so
        // it must not be copied as a default value by the next arm.
        (Value::Array(_), Value::Null) => Value::Null,
        (default, Value::Null) => default.clone(),
        (_, other) => other.clone(),
    }
}

/// Converts a row of the health API: an instance with its node and checks.
fn instance(row: &Value) -> Value {
    json!({
        "Node": shown(&NODE, &row["Node"]),
        "Service": service(&row["Service"]),
        "Checks": match &row["Checks"] {
            Value::Array(checks) => checks.iter().map(|check| shown(&CHECK, check)).collect(),
            other => other.clone(),
        },
    })
}

/// Converts a service to the form that the agent API uses, even if it comes from the catalog.
fn service(value: &Value) -> Value {
    let Ok(service) = from_value::<AgentService>(value.clone(), Unknown::Ignore) else {
        return value.clone();
    };
    let mut converted = json!(service);
    for name in ["Tags", "Meta"] {
        if value[name].is_null()
            && let Some(field) = converted.get_mut(name)
        {
            *field = Value::Null;
        }
    }
    sort_proxy_configs(&mut converted);
    converted
}

/// Sorts the free-form settings of a proxy and of its upstreams by key, as Go prints them.
fn sort_proxy_configs(service: &mut Value) {
    if let Some(config) = service.pointer_mut("/Proxy/Config") {
        config.sort_all_objects();
    }
    let upstreams = service
        .pointer_mut("/Proxy/Upstreams")
        .and_then(Value::as_array_mut);
    for config in upstreams
        .into_iter()
        .flatten()
        .filter_map(|upstream| upstream.get_mut("Config"))
    {
        config.sort_all_objects();
    }
}

static KV_PAIR: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "Key": "", "CreateIndex": 0, "ModifyIndex": 0, "LockIndex": 0, "Flags": 0,
        "Value": null, "Session": "", "Namespace?": "", "Partition?": "",
    })
});

static NODE: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "ID": "", "Node": "", "Address": "", "Datacenter": "",
        "TaggedAddresses": null, "Meta": null, "CreateIndex": 0, "ModifyIndex": 0,
        "Partition?": "", "PeerName?": "", "Locality?": null,
    })
});

static CHECK: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "Node": "", "CheckID": "", "Name": "", "Status": "", "Notes": "", "Output": "",
        "ServiceID": "", "ServiceName": "", "ServiceTags": null, "Type": "",
        "Namespace?": "", "Partition?": "", "ExposedPort": 0, "PeerName?": "",
        "Definition": {
            "Interval": "0s", "Timeout": "0s", "DeregisterCriticalServiceAfter": "0s",
            "HTTP": "", "Header": null, "Method": "", "Body": "",
            "TLSServerName": "", "TLSSkipVerify": false, "TCP": "", "TCPUseTLS": false,
            "UDP": "", "GRPC": "", "OSService": "", "GRPCUseTLS": false,
        },
        "CreateIndex": 0, "ModifyIndex": 0,
    })
});

static EVENT: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "ID": "", "Name": "", "Payload": null,
        "NodeFilter": "", "ServiceFilter": "", "TagFilter": "", "Version": 0, "LTime": 0,
    })
});

static ROOTS: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "ActiveRootID": "", "TrustDomain": "",
        "Roots": [{
            "ID": "", "Name": "", "RootCert": "", "Active": false,
            "CreateIndex": 0, "ModifyIndex": 0,
        }],
    })
});

/// Computes the index of an event, which is the XOR of the two halves of its id.
///
/// Source: Consul 2.1 documentation, "Event HTTP API": lists have an index of their own that is
/// made from the last event's id.
pub(super) fn event_index(id: &str) -> u64 {
    let digits: String = id.chars().filter(|symbol| *symbol != '-').collect();
    let half = |part: Option<&str>| u64::from_str_radix(part.unwrap_or_default(), 16).unwrap_or(0);
    half(digits.get(..16)) ^ half(digits.get(16..32))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;
    use tribune_api::json::{Layout, to_json};

    use super::*;

    fn plan(kind: Kind) -> WatchPlan {
        WatchPlan {
            kind,
            target: "/v1/test".into(),
        }
    }

    #[test]
    fn an_answer_of_another_form_is_an_error() {
        let nodes = plan(Kind::Nodes);
        assert_eq!(
            value(&nodes, 200, b"null", 0).unwrap(),
            Value::Array(Vec::new())
        );
        for body in ["{}", "1", "", "[", "\"x\""] {
            assert!(value(&nodes, 200, body.as_bytes(), 0).is_err(), "{body}");
        }
        let refused = value(&nodes, 403, b"Permission denied\n", 0).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "Unexpected response code: 403 (Permission denied)"
        );
        assert_eq!(value(&plan(Kind::Key), 404, b"", 0).unwrap(), Value::Null);
    }

    /// Compared with what the Go client prints of the same answers.
    #[test]
    fn objects_have_the_fields_of_consuls_client_in_its_order() {
        let instance = json!({
            "Node": {"Node": "n", "ID": "i", "Meta": {"b": "2", "a": "1"}, "Extra": 1},
            "Service": {
                "ID": "p", "Service": "proxy", "Kind": "connect-proxy", "Tags": null, "Port": 1,
                "Weights": {"Passing": 1, "Warning": 1}, "PeerName": "", "Connect": {},
                "Proxy": {"Mode": "", "MeshGateway": {}, "Expose": {}, "Config": {"x": 1, "a": 2}},
            },
            "Checks": [{"CheckID": "c", "Interval": "1s", "Definition": {}}],
        });
        let expected = concat!(
            r#"{"Node":{"ID":"i","Node":"n","Address":"","Datacenter":"","TaggedAddresses":null,"#,
            r#""Meta":{"a":"1","b":"2"},"CreateIndex":0,"ModifyIndex":0},"#,
            r#""Service":{"Kind":"connect-proxy","ID":"p","Service":"proxy","Tags":null,"#,
            r#""Meta":null,"Port":1,"Address":"","Weights":{"Passing":1,"Warning":1},"#,
            r#""EnableTagOverride":false,"#,
            r#""Proxy":{"Config":{"a":2,"x":1},"MeshGateway":{},"Expose":{}},"Connect":{}},"#,
            r#""Checks":[{"Node":"","CheckID":"c","Name":"","Status":"","Notes":"","Output":"","#,
            r#""ServiceID":"","ServiceName":"","ServiceTags":null,"Type":"","ExposedPort":0,"#,
            r#""Definition":{"Interval":"0s","Timeout":"0s","#,
            r#""DeregisterCriticalServiceAfter":"0s","HTTP":"","Header":null,"Method":"","#,
            r#""Body":"","TLSServerName":"","TLSSkipVerify":false,"TCP":"","TCPUseTLS":false,"#,
            r#""UDP":"","GRPC":"","OSService":"","GRPCUseTLS":false},"#,
            r#""CreateIndex":0,"ModifyIndex":0}]}"#
        );
        let shown = to_json(&super::instance(&instance), Layout::Compact);
        assert_eq!(String::from_utf8(shown).unwrap(), expected);
    }

    proptest! {
        #[test]
        fn any_answer_has_a_shape_and_shaping_twice_changes_nothing(value in any_json()) {
            for template in [&KV_PAIR, &NODE, &CHECK, &EVENT, &ROOTS] {
                let once = shown(template, &value);
                prop_assert_eq!(&shown(template, &once), &once);
            }
            for shown in [instance, service] {
                let once = shown(&value);
                prop_assert_eq!(&shown(&once), &once);
            }
        }
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<u8>().prop_map(Into::into),
            "[a-c]{0,2}".prop_map(Into::into)
        ];
        let key = "(Node|Service|Checks|Meta|Tags|Weights|Proxy|Config|Upstreams|Definition|[a-c])";
        leaf.prop_recursive(5, 40, 5, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
                prop::collection::btree_map(key, inner, 0..5)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }
}
