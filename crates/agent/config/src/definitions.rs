//! Converts service and check definitions of files into the spelling of the HTTP API: a key may be
//! `enable_tag_override` or `EnableTagOverride` and becomes the latter. A `Reader` walks a
//! definition along the `Schema` of the API's type, which lists the fields and their types. The
//! agent's core validates the definitions, just like definitions from the API.
//!
//! Invariant: the result holds only fields of the API's types, each with a value of its type.

use std::sync::LazyLock;

use serde_json::{Map, Value as Json};
use tribune_api::agent::{CheckRegistration, ServiceDefinition};
use tribune_api::decode::{Unknown, from_value};
use tribune_api::duration::GoDuration;
use tribune_api::schema::{Field, Schema, Type, is_same_field};

use super::type_check::{ErrorCollector, GoType, advice, join};
use super::value::{Data, Value};

/// Converts a service definition from a file to the JSON that the HTTP API accepts.
pub fn service(path: &str, value: &Value, complaints: &mut ErrorCollector) -> Json {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::of::<ServiceDefinition>);
    Reader {
        schema: &SCHEMA,
        complaints,
    }
    .object(SERVICE, path, value)
}

/// Converts a check definition from a file to the JSON that the HTTP API accepts. In a file, `id`
/// may also be written `check_id`.
pub fn check(path: &str, value: &Value, complaints: &mut ErrorCollector) -> Json {
    static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::of::<CheckRegistration>);
    Reader {
        schema: &SCHEMA,
        complaints,
    }
    .object(STANDALONE_CHECK, path, value)
}

// The names of the API's types in a `Schema`.
const SERVICE: &str = "ServiceDefinition";
/// The API's type for a check that is defined outside a service.
const STANDALONE_CHECK: &str = "CheckRegistration";
/// The API's type for a check inside a service definition.
const NESTED_CHECK: &str = "CheckDefinition";

/// The API's field for a service's check. It holds only one check, but a configuration file may
/// have several `check` blocks, which are then moved to the `Checks` list.
const ONE_CHECK: &str = "Check";

/// Keys that only apply to a standalone check. In a check nested inside a service, they are
/// accepted and have no effect.
const STANDALONE_CHECK_KEYS: [&str; 2] = ["service_id", "token"];

/// Keys for editions of Consul with several tenants. They are accepted and have no effect, so that
/// one file can serve both editions.
const TENANCY_KEYS: [&str; 2] = ["namespace", "partition"];

/// Keys that definitions had before Consul 1.4, and what replaces them.
const REMOVED_KEYS: [(&str, &str); 2] = [
    ("script", "args, a list"),
    ("proxy_destination", "proxy.destination_service_name"),
];

/// Converts values from a configuration file to the API's types in `schema`, and records each
/// mistake in `complaints`. The `path` of a value, such as `service.check`, is used in messages.
struct Reader<'r> {
    schema: &'static Schema,
    complaints: &'r mut ErrorCollector,
}

impl Reader<'_> {
    /// Converts a block to the JSON of the API's type `type_name`.
    fn object(&mut self, type_name: &str, path: &str, value: &Value) -> Json {
        let mut converted = Map::new();
        let members = self.complaints.object_members(path, value);
        for member in members.unwrap_or_default() {
            let member_path = join(path, &member.key);
            let key = resolve_alias(type_name, &member.key);
            let fields = self.schema.fields(type_name);
            let field = fields
                .iter()
                .find(|field| is_same_field(api_name(field), key));
            let Some(field) = field else {
                if !is_ignored_key(type_name, key) {
                    let block = member_path.strip_suffix(&member.key).unwrap_or("");
                    self.complaints
                        .unknown(member_path.clone(), member.position, || {
                            unknown_key_advice(block, key, fields)
                        });
                }
                continue;
            };

            if let Some(json) = self.field(field, &member_path, &member.value) {
                insert_or_merge(&mut converted, api_name(field), json);
            }
        }

        if type_name == SERVICE {
            converted = with_checks_in_one_list(converted);
        }
        Json::Object(converted)
    }

    /// Converts the value of a field. Returns `None` if it is null or has the wrong type.
    fn field(&mut self, field: &Field, path: &str, value: &Value) -> Option<Json> {
        if value.data == Data::Null {
            return None;
        }
        Some(match &field.holds {
            Type::Object(type_name) if api_name(field) == ONE_CHECK => {
                self.objects(type_name, path, value)?
            }
            Type::Object(type_name) => self.object(type_name, path, value),
            Type::Bool => self.complaints.scalar(GoType::Bool, path, value)?,
            Type::Whole(..) => self.complaints.scalar(GoType::Int, path, value)?,
            Type::Float => self.complaints.scalar(GoType::Float, path, value)?,
            Type::Text => self.complaints.scalar(GoType::Text, path, value)?,
            // In these definitions, every scalar with a custom type is a duration.
            Type::Custom => {
                let text = self.complaints.scalar(GoType::Text, path, value)?;
                if let Err(error) = from_value::<GoDuration>(text.clone(), Unknown::Refuse) {
                    self.complaints
                        .wrong(value.position, format!("'{path}': {error}"));
                }
                text
            }
            Type::List(item) => match &**item {
                Type::Object(type_name) => self.objects(type_name, path, value)?,
                _ => self.complaints.list(path, value)?,
            },
            Type::Map(value_type) => self.map(value_type, path, value)?,
        })
    }

    /// Converts one block, or a list of blocks, to a JSON list.
    fn objects(&mut self, type_name: &str, path: &str, value: &Value) -> Option<Json> {
        let objects = self.complaints.objects(path, value)?.into_iter();
        Some(
            objects
                .map(|(path, value)| self.object(type_name, &path, value))
                .collect(),
        )
    }

    /// Converts a map whose values have the type `value_type`. Its keys keep their spelling.
    fn map(&mut self, value_type: &Type, path: &str, value: &Value) -> Option<Json> {
        if *value_type == Type::Text {
            return self.complaints.map(path, value);
        }
        let mut converted = Map::new();
        for member in self.complaints.object_members(path, value)? {
            let key = &member.key;
            let value = &member.value;
            let json = match value_type {
                Type::Object(type_name) => self.object(type_name, &join(path, key), value),
                Type::List(_) => self.complaints.list(&format!("{path}[{key}]"), value)?,
                _ => value.to_json(),
            };
            converted.insert(key.clone(), json);
        }
        Some(converted.into())
    }
}

/// Returns `id` for the key `check_id` of a standalone check, and other keys unchanged.
fn resolve_alias<'k>(type_name: &str, key: &'k str) -> &'k str {
    if type_name == STANDALONE_CHECK && is_same_field(key, "check_id") {
        "id"
    } else {
        key
    }
}

/// Sets a field of an object. A repeated list or object is merged with the earlier one, and any
/// other repeated value replaces it.
fn insert_or_merge(object: &mut Map<String, Json>, name: &str, json: Json) {
    match (object.get_mut(name), json) {
        (Some(Json::Array(earlier)), Json::Array(later)) => earlier.extend(later),
        (Some(Json::Object(earlier)), Json::Object(later)) => earlier.extend(later),
        (_, json) => {
            object.insert(name.to_owned(), json);
        }
    }
}

/// Whether a key that is not a field of `type_name` is accepted anyway, without any effect.
fn is_ignored_key(type_name: &str, key: &str) -> bool {
    if TENANCY_KEYS.iter().any(|name| is_same_field(name, key)) {
        return true;
    }
    type_name == NESTED_CHECK
        && STANDALONE_CHECK_KEYS
            .iter()
            .any(|name| is_same_field(name, key))
}

/// Suggests what to write instead of an unknown key. `block` is the path in front of the key.
fn unknown_key_advice(block: &str, key: &str, fields: &[Field]) -> String {
    let removed = REMOVED_KEYS
        .iter()
        .find(|(name, _)| is_same_field(name, key));
    if let Some((_, instead)) = removed {
        return format!("Consul dropped it long ago: use {instead}");
    }
    match nearest(key, fields) {
        Some(nearest) => format!("the nearest known key is {block}{nearest}"),
        None => advice::NONE.to_owned(),
    }
}

/// Moves repeated `check` blocks to the front of `Checks`, because the API's `Check` field holds
/// only one check. A single block stays in `Check`.
fn with_checks_in_one_list(mut service: Map<String, Json>) -> Map<String, Json> {
    if let Some(Json::Array(mut checks)) = service.shift_remove(ONE_CHECK) {
        if checks.len() == 1 {
            service.insert(ONE_CHECK.to_owned(), checks.remove(0));
        } else if let Some(Json::Array(listed)) = service.get_mut("Checks") {
            checks.append(listed);
            *listed = checks;
        } else {
            service.insert("Checks".to_owned(), checks.into());
        }
    }
    service
}

/// Returns the name of a field as it is spelled in the HTTP API.
fn api_name(field: &Field) -> &'static str {
    field.names.first().copied().unwrap_or_default()
}

/// Returns the name of the field that is most similar to `key`, if any is similar enough.
fn nearest(key: &str, fields: &[Field]) -> Option<String> {
    let names = fields.iter().map(name_in_files);
    advice::most_like(&to_snake_case(key), names)
}

/// Returns the name of a field as it is spelled in configuration files, in snake case.
pub fn name_in_files(field: &Field) -> String {
    let snake_case = field.names.iter().find(|name| name.contains('_'));
    snake_case.map_or_else(|| to_snake_case(api_name(field)), |name| (*name).to_owned())
}

/// Converts a name to snake case: `OutputMaxSize` becomes `output_max_size`.
fn to_snake_case(name: &str) -> String {
    let mut snake_case = String::new();
    let mut was_lower = false;
    for symbol in name.chars() {
        if symbol.is_uppercase() && was_lower {
            snake_case.push('_');
        }
        was_lower = symbol.is_lowercase();
        snake_case.extend(symbol.to_lowercase());
    }
    snake_case
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::{hcl, json};
    use super::*;

    fn read(value: &Value) -> String {
        let mut complaints = ErrorCollector::default();
        let service = service("service", value, &mut complaints);
        service.to_string()
    }

    #[test]
    fn snake_case_in_files_gives_the_same_service_as_the_api() {
        let snake = r#"
            name = "web" port = 80 tags = ["a"] enable_tag_override = true
            meta { CamelKey = "kept" }
            tagged_addresses { lan { address = "1.2.3.4" port = 1 } }
            weights { passing = 2 }
            check { http = "http://x" interval = "10s" header { Host = ["a"] } }
            connect { sidecar_service {} }
            proxy { upstreams = [{ destination_name = "db" local_bind_port = 1 }]
                    config { any_key = 1 } }
        "#;
        let camel = r#"{"Name":"web","Port":80,"Tags":["a"],"EnableTagOverride":true,
            "Meta":{"CamelKey":"kept"},
            "TaggedAddresses":{"lan":{"Address":"1.2.3.4","Port":1}},
            "Weights":{"Passing":2},
            "Connect":{"SidecarService":{}},
            "Proxy":{"Upstreams":[{"DestinationName":"db","LocalBindPort":1}],
                     "Config":{"any_key":1}},
            "Check":{"HTTP":"http://x","Interval":"10s","Header":{"Host":["a"]}}}"#;
        let expected: Json = serde_json::from_str(camel).unwrap();
        assert_eq!(read(&hcl::parse(snake).unwrap()), expected.to_string());
        assert_eq!(read(&json::parse(camel).unwrap()), expected.to_string());
    }

    #[test]
    fn repeated_check_blocks_become_checks() {
        let tree = hcl::parse(r#"check { ttl = "1s" } check { ttl = "2s" }"#).unwrap();
        assert_eq!(read(&tree), r#"{"Checks":[{"TTL":"1s"},{"TTL":"2s"}]}"#);
    }

    #[test]
    fn keys_of_other_editions_are_accepted_without_effect() {
        let text = r#"name = "a" namespace = "default" Partition = "default""#;
        let mut complaints = ErrorCollector::default();
        let found = service("service", &hcl::parse(text).unwrap(), &mut complaints);
        assert_eq!(complaints.texts(), Vec::<String>::new());
        assert_eq!(found, json!({"Name": "a"}));
        let check = r#"name = "a" check { ttl = "1s" service_id = "a" token = "t" }"#;
        let found = service("service", &hcl::parse(check).unwrap(), &mut complaints);
        assert_eq!(complaints.texts(), Vec::<String>::new());
        assert_eq!(found, json!({"Name": "a", "Check": {"TTL": "1s"}}));
    }

    #[test]
    fn the_id_of_a_check_has_two_names() {
        let tree = hcl::parse(r#"id = "x" script_args = ["a"]"#).unwrap();
        let check = check("check", &tree, &mut ErrorCollector::default());
        assert_eq!(check.to_string(), r#"{"ID":"x","ScriptArgs":["a"]}"#);
    }

    /// Builds a value with every field set, in the spelling of files or of the API. All strings are
    /// `1s`, which is also a valid duration.
    fn full(schema: &Schema, of: &Type, in_file: bool, depth: usize) -> Json {
        match of {
            Type::Bool => json!(true),
            Type::Whole(..) => json!(7),
            Type::Float => json!(1.5),
            Type::Text | Type::Custom => json!("1s"),
            Type::List(item) => json!([full(schema, item, in_file, depth)]),
            Type::Map(entry) => json!({"Key_1": full(schema, entry, in_file, depth)}),
            Type::Object(name) => {
                let fields = schema.fields(name).iter().filter(|_| depth > 0);
                let member = |field: &Field| {
                    let name = if in_file {
                        name_in_files(field)
                    } else {
                        api_name(field).to_owned()
                    };
                    (name, full(schema, &field.holds, in_file, depth - 1))
                };
                Json::Object(fields.map(member).collect())
            }
        }
    }

    /// Every field is read in both spellings, and a value of a wrong type is reported with its
    /// name.
    fn through_a_file<T>(read: impl Fn(&Value, &mut ErrorCollector) -> Json)
    where
        T: serde::de::DeserializeOwned + Default + PartialEq + std::fmt::Debug,
    {
        let schema = Schema::of::<T>();
        let in_file = false;
        let depth = 6;
        let sent = full(&schema, &schema.root, in_file, depth);
        let expected = from_value::<T>(sent.clone(), Unknown::Refuse).unwrap();
        for in_file in [false, true] {
            let sent = full(&schema, &schema.root, in_file, depth).to_string();
            let mut complaints = ErrorCollector::default();
            let found = read(&json::parse(&sent).unwrap(), &mut complaints);
            assert_eq!(complaints.texts(), Vec::<String>::new(), "{sent}");
            assert_eq!(
                from_value::<T>(found, Unknown::Refuse).as_ref(),
                Ok(&expected)
            );
        }
        let Type::Object(root) = schema.root else {
            panic!("a definition is an object")
        };
        for field in schema.fields(root) {
            let sent = json!({ api_name(field): [[1]] }).to_string();
            let mut complaints = ErrorCollector::default();
            read(&json::parse(&sent).unwrap(), &mut complaints);
            let texts = complaints.texts();
            assert!(
                texts.iter().any(|text| text.contains(api_name(field))),
                "{sent}: {texts:?}"
            );
        }
    }

    #[test]
    fn files_can_have_every_field_of_the_api() {
        through_a_file::<ServiceDefinition>(|value, complaints| service("", value, complaints));
        through_a_file::<CheckRegistration>(|value, complaints| check("", value, complaints));
    }

    #[test]
    fn an_unknown_key_is_reported_with_the_nearest_known_key() {
        let fields = Schema::of::<CheckRegistration>();
        for (key, expected) in [
            ("OutputSize", "output_max_size"),
            ("h2ping_use_tl", "h2ping_use_tls"),
            ("htp", "http"),
            ("tls_skip_verif", "tls_skip_verify"),
        ] {
            assert_eq!(
                nearest(key, fields.fields(STANDALONE_CHECK)).as_deref(),
                Some(expected)
            );
        }
    }
}
