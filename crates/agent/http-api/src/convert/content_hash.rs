//! The hash that clients use to wait for a change of one service. It equals the hash of a Consul
//! agent: that of the public library mitchellh/hashstructure (version 1) over the fields of the
//! answer. So a client can continue to wait after a Consul agent is replaced by this one.
//! Invariant: a change of an ignored field (datacenter, locality) wakes no client.

use std::sync::LazyLock;

use serde_json::Value;
use tribune_api::agent::AgentService;
use tribune_api::schema::{Schema, Type};

/// Hashes a service definition into 16 hexadecimal digits. The service's datacenter and locality do
/// not affect the hash.
///
/// Source: the Go client's `TestAPI_AgentService`; Consul's recorded responses in
/// transcripts/agent/registration.txt.
pub fn content_hash(service: &AgentService) -> String {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::of::<AgentService>);
    let service = serde_json::to_value(service).unwrap_or_default();
    format!("{:016x}", hash_typed(&SCHEMA, &SCHEMA.root, &service))
}

/// Pairs of a Rust type name and the name of the same struct in Consul's Go code, where the two
/// differ. Consul includes struct names when it computes a service's `ContentHash`, so we must use
/// the Go names to get the same hash.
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
/// The fields that the hash ignores, each with the name of its type.
const IGNORED: [(&str, &str); 3] = [
    ("AgentService", "Datacenter"),
    ("AgentService", "Locality"),
    ("ServiceConnect", "PeerMeta"),
];

/// Hashes a JSON value as the Go value of the given type would be hashed.
fn hash_typed(schema: &Schema, value_type: &Type, value: &Value) -> u64 {
    match value_type {
        // An absent object is a nil pointer in Go.
        Type::Object(_) if value.is_null() => hash_nil(),
        Type::Object(name) => hash_struct(schema, name, value),
        Type::Bool => hash_bool(value.as_bool().unwrap_or_default()),
        Type::Whole(..) => fnv(&value.as_i64().unwrap_or_default().to_le_bytes()),
        Type::Text => hash_text(value.as_str().unwrap_or_default()),
        Type::List(item) => hash_list(value.as_array(), |value| hash_typed(schema, item, value)),
        Type::Map(entry) => hash_map(value, |value| hash_typed(schema, entry, value)),
        Type::Float | Type::Custom => hash_untyped(value),
    }
}

/// Hashes a struct: its Go type name, and its fields. The order of the fields does not matter.
fn hash_struct(schema: &Schema, name: &str, value: &Value) -> u64 {
    let go_name = GO_NAMES
        .iter()
        .find(|(rust_name, _)| *rust_name == name)
        .map_or(name, |(_, go)| *go);
    let mut object_hash = hash_text(go_name);
    for field in schema.fields(name) {
        let Some(field_name) = field.names.first() else {
            continue;
        };
        if IGNORED.contains(&(name, field_name)) {
            continue;
        }
        // `ContentHash` is going to hold the result, so it is hashed as empty.
        let field_value = if *field_name == "ContentHash" {
            &Value::Null
        } else {
            value.get(field_name).unwrap_or(&Value::Null)
        };
        object_hash ^= combine_ordered(
            hash_text(field_name),
            hash_typed(schema, &field.holds, field_value),
        );
    }
    object_hash
}

/// Hashes untyped JSON. All of its numbers are hashed as floats, because Go decodes them that way.
fn hash_untyped(value: &Value) -> u64 {
    match value {
        Value::Null => hash_nil(),
        Value::Bool(boolean) => hash_bool(*boolean),
        Value::Number(number) => fnv(&number.as_f64().unwrap_or_default().to_le_bytes()),
        Value::String(string) => hash_text(string),
        Value::Array(items) => hash_list(Some(items), hash_untyped),
        Value::Object(_) => hash_map(value, hash_untyped),
    }
}

/// Hashes a map. The order of the entries does not matter.
fn hash_map(map: &Value, hash_value: impl Fn(&Value) -> u64) -> u64 {
    let mut hash = 0;
    for (key, value) in map.as_object().into_iter().flatten() {
        hash ^= combine_ordered(hash_text(key), hash_value(value));
    }
    hash
}

/// Hashes a list. The order of the items matters.
fn hash_list(items: Option<&Vec<Value>>, hash_item: impl Fn(&Value) -> u64) -> u64 {
    let mut hash = 0;
    for item in items.into_iter().flatten() {
        hash = combine_ordered(hash, hash_item(item));
    }
    hash
}

/// Combines two hashes so that their order matters.
fn combine_ordered(one: u64, other: u64) -> u64 {
    fnv(&[one.to_le_bytes(), other.to_le_bytes()].concat())
}

fn hash_text(text: &str) -> u64 {
    fnv(text.as_bytes())
}

fn hash_bool(value: bool) -> u64 {
    fnv(&[u8::from(value)])
}

/// Hashes Go's nil, which has the same hash as the number zero.
fn hash_nil() -> u64 {
    fnv(&[0; 8])
}

/// Computes the 64-bit FNV-1 hash.
fn fnv(bytes: &[u8]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    bytes.iter().fold(OFFSET_BASIS, |hash, byte| {
        hash.wrapping_mul(PRIME) ^ u64::from(*byte)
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
