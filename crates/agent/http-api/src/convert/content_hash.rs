//! The hash that clients use to wait for a change of one service. It equals the hash of a Consul
//! agent: that of the public library mitchellh/hashstructure (version 1) over the fields of the
//! answer. So a client can continue to wait after a Consul agent is replaced by this one.
//! Invariant: a change of an ignored field (datacenter, locality) wakes no client.

use std::sync::LazyLock;

use serde_json::Value;
use tribune_api::agent::AgentService;
use tribune_api::schema::{Schema, Type};

/// The hash of a service as 16 hexadecimal digits, without its datacenter and locality.
///
/// Source: the Go client's `TestAPI_AgentService`; recording agent/registration.
pub fn content_hash(service: &AgentService) -> String {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::of::<AgentService>);
    let service = serde_json::to_value(service).unwrap_or_default();
    format!("{:016x}", hash(&SCHEMA, &SCHEMA.root, &service))
}

/// The types that have another name in Go.
const GO_NAMES: [(&str, &str); 19] = [
    ("Weights", "AgentWeights"),
    ("ServiceConnect", "AgentServiceConnect"),
    ("AgentProxy", "AgentServiceConnectProxyConfig"),
    ("TransparentProxy", "TransparentProxyConfig"),
    ("AgentUpstream", "Upstream"),
    ("MeshGateway", "MeshGatewayConfig"),
    ("AgentExpose", "ExposeConfig"),
    ("AgentExposePath", "ExposePath"),
    ("AccessLogs", "AccessLogsConfig"),
    ("ServiceAi", "AgentServiceAI"),
    ("AiInferenceModel", "AgentAIInferenceModel"),
    ("AiModelDefaults", "AgentAIModelDefaults"),
    ("AiMcpServer", "AgentAIMCPServer"),
    ("AiAgent", "AgentAIAgent"),
    ("AiAgentInference", "AgentAIAgentInference"),
    ("AiAgentMcp", "AgentAIAgentMCP"),
    ("AiAgentHitl", "AgentAIAgentMCPHITL"),
    ("AiAgentRateLimits", "AgentAIAgentRateLimits"),
    ("AiAgentInterceptor", "AgentAIAgentInterceptor"),
];
/// The fields that the hash ignores.
const IGNORED: [(&str, &str); 3] = [
    ("AgentService", "Datacenter"),
    ("AgentService", "Locality"),
    ("ServiceConnect", "PeerMeta"),
];

fn hash(schema: &Schema, holds: &Type, value: &Value) -> u64 {
    match holds {
        // An absent object is a nil pointer in Go.
        Type::Object(_) if value.is_null() => nothing(),
        Type::Object(name) => object(schema, name, value),
        Type::Bool => flag(value.as_bool().unwrap_or_default()),
        Type::Whole(..) => fnv(&value.as_i64().unwrap_or_default().to_le_bytes()),
        Type::Text => text(value.as_str().unwrap_or_default()),
        Type::List(item) => list(value.as_array(), |value| hash(schema, item, value)),
        Type::Map(entry) => table(value, |value| hash(schema, entry, value)),
        Type::Float | Type::Custom => any(value),
    }
}

/// The name of an object, then its fields in any order.
fn object(schema: &Schema, name: &str, value: &Value) -> u64 {
    let go_name = GO_NAMES
        .iter()
        .find(|(rust_name, _)| *rust_name == name)
        .map_or(name, |(_, go)| *go);
    let fields = schema.fields(name).iter().filter_map(|field| {
        let field_name = field
            .names
            .first()
            .filter(|field_name| !IGNORED.contains(&(name, field_name)))?;
        // The hash field is empty while the rest is hashed.
        let value = value
            .get(field_name)
            .filter(|_| *field_name != "ContentHash")
            .unwrap_or(&Value::Null);
        Some(ordered(text(field_name), hash(schema, &field.holds, value)))
    });
    fields.fold(text(go_name), |hash, field| hash ^ field)
}

/// Untyped JSON. Its numbers are floats, as in Go.
fn any(value: &Value) -> u64 {
    match value {
        Value::Null => nothing(),
        Value::Bool(boolean) => flag(*boolean),
        Value::Number(number) => fnv(&number.as_f64().unwrap_or_default().to_le_bytes()),
        Value::String(string) => text(string),
        Value::Array(items) => list(Some(items), any),
        Value::Object(_) => table(value, any),
    }
}

fn table(value: &Value, hash: impl Fn(&Value) -> u64) -> u64 {
    let entries = value.as_object().into_iter().flatten();
    entries.fold(0, |all, (key, value)| all ^ ordered(text(key), hash(value)))
}

fn list(items: Option<&Vec<Value>>, hash: impl Fn(&Value) -> u64) -> u64 {
    items.into_iter().flatten().map(hash).fold(0, ordered)
}

fn ordered(one: u64, other: u64) -> u64 {
    fnv(&[one.to_le_bytes(), other.to_le_bytes()].concat())
}

fn text(text: &str) -> u64 {
    fnv(text.as_bytes())
}

fn flag(value: bool) -> u64 {
    fnv(&[u8::from(value)])
}

/// Nil counts as the number zero.
fn nothing() -> u64 {
    fnv(&[0; 8])
}

/// FNV-1 of 64 bits.
fn fnv(bytes: &[u8]) -> u64 {
    let start = 0xcbf2_9ce4_8422_2325_u64;
    bytes.iter().fold(start, |hash, byte| {
        hash.wrapping_mul(0x0100_0000_01b3) ^ u64::from(*byte)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tribune_api::catalog::Locality;

    use super::*;

    /// Hashes that the library computed in a Go program, for the services of the recordings and for
    /// one with every field.
    const KNOWN: &str = include_str!("content_hash.json");

    #[derive(serde::Deserialize)]
    struct Known {
        hash: String,
        service: AgentService,
    }

    #[test]
    fn the_hash_equals_that_of_the_library() {
        let known: Vec<Known> = serde_json::from_str(KNOWN).unwrap();
        assert!(known.len() > 10);
        for Known { hash, service } in known {
            assert_eq!(content_hash(&service), hash, "{service:?}");
        }
    }

    #[test]
    fn datacenter_and_locality_are_ignored() {
        let service = AgentService::default();
        let elsewhere = AgentService {
            datacenter: "dc2".into(),
            locality: Some(Locality {
                region: "r".into(),
                zone: "z".into(),
            }),
            content_hash: "x".into(),
            ..AgentService::default()
        };
        assert_eq!(content_hash(&service), content_hash(&elsewhere));
    }

    proptest! {
        /// The order of tags counts, and so does every change of a string. Metadata has no order.
        #[test]
        fn a_change_changes_the_hash(
            tags in prop::collection::vec("[a-c]{0,3}", 2..5),
            meta in prop::collection::btree_map("[a-z]{1,4}", "[a-z]{0,4}", 1..4),
            port: i64,
        ) {
            let service = AgentService { tags, meta, port, ..AgentService::default() };
            let hash = content_hash(&service);
            prop_assert_eq!(hash.len(), 16);
            let mut turned = service.clone();
            turned.tags.reverse();
            prop_assert_eq!(content_hash(&turned) == hash, turned.tags == service.tags);
            let mut moved = service.clone();
            moved.port = port.wrapping_add(1);
            prop_assert_ne!(content_hash(&moved), hash.clone());
            let mut changed = service;
            changed.meta.insert("new".to_owned() + &hash, String::new());
            prop_assert_ne!(content_hash(&changed), hash);
        }
    }
}
