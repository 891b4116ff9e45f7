//! Reads a YAML file of the API's description into a JSON tree, which keeps the order of its keys.

use granit_parser::{Event, Options};
use serde_json::{Map, Value};
use tribune_yaml::Parser;

/// A list or map whose end the parser has not reached yet.
struct Collection {
    is_map: bool,
    /// The items of a list, or the alternating keys and values of a map.
    nodes: Vec<Value>,
}

/// Parses the first document in `text`. `file_name` is for the message of a failure.
pub fn parse(file_name: &str, text: &str) -> Value {
    let mut open: Vec<Collection> = Vec::new();
    for parsed in Parser::new(text, Options::default()) {
        let (event, _) = parsed.unwrap_or_else(|error| panic!("{file_name}: {error}"));
        let is_map = matches!(event, Event::MappingStart { .. });
        let node = match event {
            Event::Scalar { value, style, .. } if style.is_plain() => plain_scalar(&value),
            Event::Scalar { value, .. } => Value::from(value.trim_end()),
            Event::SequenceStart { .. } | Event::MappingStart { .. } => {
                let nodes = Vec::new();
                open.push(Collection { is_map, nodes });
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let collection = open.pop().unwrap();
                if collection.is_map {
                    mapping(file_name, collection.nodes)
                } else {
                    Value::Array(collection.nodes)
                }
            }
            Event::Alias { .. } => panic!("{file_name}: use `$ref` instead of a YAML alias"),
            _ => continue,
        };
        match open.last_mut() {
            Some(parent) => parent.nodes.push(node),
            None => return node,
        }
    }
    panic!("{file_name} is empty")
}

/// Converts a scalar without quotes, which may be a number, a boolean or null.
fn plain_scalar(text: &str) -> Value {
    match text {
        "" | "null" => Value::Null,
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        _ => text.parse().map_or_else(|_| text.into(), Value::Number),
    }
}

fn mapping(file_name: &str, nodes: Vec<Value>) -> Value {
    let mut map = Map::new();
    let mut nodes = nodes.into_iter();
    while let (Some(key), Some(value)) = (nodes.next(), nodes.next()) {
        // A status such as 200 is parsed as a number.
        let key = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
        let earlier = map.insert(key.clone(), value);
        assert!(earlier.is_none(), "{file_name}: {key:?} appears twice");
    }
    Value::Object(map)
}
