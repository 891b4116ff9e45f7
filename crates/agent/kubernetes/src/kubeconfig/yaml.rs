//! Reads the YAML of a kubeconfig. Outside of an extension, every scalar is a string or null, so a
//! token or a name that looks like a number keeps its spelling.
//!
//! An extension is the value of an `extension` field. It holds settings for a credential plugin,
//! and keeps its numbers and booleans. The result is a JSON tree, in which each YAML alias
//! (`*name`) is replaced by a copy of the node with that anchor (`&name`).

use std::collections::HashMap;

use granit_parser::{Event, Options, ScanError};
use serde::Deserialize;
use serde_json::{Map, Value};
use tribune_yaml::Parser;

use super::warning::Warning;
use crate::error::ConfigError;

/// The maximum nesting of lists and maps. A normal kubeconfig has seven levels.
const DEPTH_MAX: usize = 32;
/// The limit for the data that all anchors and aliases together may copy, measured as JSON. For
/// comparison, a certificate is about 2 kB.
const COPIED_BYTES_MAX: usize = 4 << 20;
/// The anchor id that the parser gives to a node without an anchor.
const NO_ANCHOR: usize = 0;
/// The spellings of `true` in YAML 1.1, which is the version that kubectl reads.
const TRUE_SPELLINGS: [&str; 11] = [
    "true", "True", "TRUE", "yes", "Yes", "YES", "y", "Y", "on", "On", "ON",
];
const FALSE_SPELLINGS: [&str; 11] = [
    "false", "False", "FALSE", "no", "No", "NO", "n", "N", "off", "Off", "OFF",
];

/// Parses the first YAML document in `text`, and removes the fields whose values are empty.
pub(super) fn parse_without_empty_fields(text: &str) -> Result<Value, ConfigError> {
    let mut tree = parse(text)?;
    drop_empty_fields(&mut tree);
    Ok(tree)
}

/// Removes the fields with an empty value of any type, so that they get their defaults. Some tools
/// write the wrong empty type, such as `env: {}` for an empty list.
fn drop_empty_fields(node: &mut Value) {
    match node {
        Value::Array(items) => items.iter_mut().for_each(drop_empty_fields),
        Value::Object(fields) => fields.retain(|key, value| {
            // A kubeconfig's `extension` field holds settings for a credential plugin. The plugin
            // must receive them unchanged, including empty fields.
            if key == "extension" {
                return true;
            }
            drop_empty_fields(value);
            !is_empty(value)
        }),
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A boolean setting, kept as it is spelled so that an invalid value can cause a warning.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct YamlBool(String);

impl YamlBool {
    pub fn is_true(&self) -> bool {
        boolean(&self.0) == Some(true)
    }

    pub(super) fn warn_if_invalid(&self, key: &'static str, warnings: &mut Vec<Warning>) {
        if !self.0.is_empty() && boolean(&self.0).is_none() {
            warnings.push(Warning::NotBoolean { key });
        }
    }
}

/// A YAML list or map whose start the parser has seen, but not yet its end.
struct Collection {
    is_map: bool,
    anchor_id: usize,
    /// The items of a list, or the alternating keys and values of a map.
    nodes: Vec<Value>,
}

impl Collection {
    /// True if the next node is a key of this map.
    fn awaits_key(&self) -> bool {
        self.is_map && self.nodes.len().is_multiple_of(2)
    }

    /// True if the next node is the value of this map's `extension` field.
    fn awaits_extension(&self) -> bool {
        self.is_map && !self.awaits_key() && self.nodes.last().is_some_and(|key| key == "extension")
    }

    fn into_node(self) -> Value {
        if self.is_map {
            mapping(self.nodes)
        } else {
            Value::Array(self.nodes)
        }
    }
}

/// The nodes that aliases can refer to.
#[derive(Default)]
struct Anchors {
    nodes: HashMap<usize, Value>,
    copied_bytes: usize,
}

impl Anchors {
    /// Stores a node under its anchor, if it has one.
    fn remember(&mut self, id: usize, node: &Value) -> Result<(), ConfigError> {
        if id != NO_ANCHOR {
            self.count_copy(node)?;
            self.nodes.insert(id, node.clone());
        }
        Ok(())
    }

    /// Returns a copy of the node that an alias refers to. Fails if the alias is inside its own
    /// anchor, or if the copy would exceed the limits on depth or size.
    fn resolve(&mut self, id: usize, open_levels: usize) -> Result<Value, ConfigError> {
        // A YAML node is stored under its anchor only once it is fully parsed. So this lookup fails
        // for a recursive alias, which appears inside the node that it refers to.
        let node = self.nodes.get(&id).ok_or(ConfigError::TooComplex)?;
        if open_levels + depth(node) > DEPTH_MAX {
            return Err(ConfigError::TooComplex);
        }
        let node = node.clone();
        self.count_copy(&node)?;
        Ok(node)
    }

    fn count_copy(&mut self, node: &Value) -> Result<(), ConfigError> {
        self.copied_bytes += node.to_string().len();
        if self.copied_bytes > COPIED_BYTES_MAX {
            Err(ConfigError::TooComplex)
        } else {
            Ok(())
        }
    }
}

/// Parses the first YAML document in `text` into a JSON tree, from which serde can then deserialize
/// the kubeconfig.
fn parse(text: &str) -> Result<Value, ConfigError> {
    // The lists and maps around the current position, the innermost one last.
    let mut open: Vec<Collection> = Vec::new();
    let mut anchors = Anchors::default();
    for parsed in Parser::new(text, Options::default()) {
        let (event, _) = parsed.map_err(syntax_error)?;
        let is_map = matches!(event, Event::MappingStart { .. });
        // An event that completes a YAML node yields that node. Other events continue the loop.
        let (node, anchor_id) = match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } if style.is_plain() => {
                let is_typed = awaits_extension_value(&open);
                (plain_scalar(&value, is_typed), anchor_id)
            }
            Event::Scalar {
                value, anchor_id, ..
            } => (value.into_owned().into(), anchor_id),
            Event::SequenceStart { anchor_id, .. } | Event::MappingStart { anchor_id, .. } => {
                if open.len() == DEPTH_MAX {
                    return Err(ConfigError::TooComplex);
                }
                open.push(Collection {
                    is_map,
                    anchor_id,
                    nodes: Vec::new(),
                });
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Some(collection) = open.pop() else {
                    continue;
                };
                let anchor_id = collection.anchor_id;
                (collection.into_node(), anchor_id)
            }
            Event::Alias { anchor_id, .. } => (anchors.resolve(anchor_id, open.len())?, NO_ANCHOR),
            _ => continue,
        };
        anchors.remember(anchor_id, &node)?;
        match open.last_mut() {
            Some(parent) => parent.nodes.push(node),
            None => return Ok(node),
        }
    }
    Ok(Value::Null)
}

/// Returns true if the next YAML node is inside a kubeconfig's `extension` field, and is not a key.
/// `open` holds the lists and maps around that node, the innermost one last.
fn awaits_extension_value(open: &[Collection]) -> bool {
    let is_in_extension = open.iter().any(Collection::awaits_extension);
    let is_key = open.last().is_some_and(Collection::awaits_key);
    is_in_extension && !is_key
}

/// Converts an unquoted YAML scalar to JSON. Booleans and numbers stay strings unless `is_typed` is
/// true. It is true inside a kubeconfig's `extension` field, whose content goes to a credential
/// plugin that expects real JSON types.
fn plain_scalar(text: &str, is_typed: bool) -> Value {
    if ["", "~", "null", "Null", "NULL"].contains(&text) {
        return Value::Null;
    }
    if is_typed {
        if let Some(flag) = boolean(text) {
            return Value::Bool(flag);
        }
        if let Ok(number) = text.parse() {
            return Value::Number(number);
        }
    }
    text.into()
}

fn boolean(text: &str) -> Option<bool> {
    if TRUE_SPELLINGS.contains(&text) {
        Some(true)
    } else if FALSE_SPELLINGS.contains(&text) {
        Some(false)
    } else {
        None
    }
}

/// Builds a map from alternating keys and values.
///
/// As in kubectl, a later key replaces an earlier one, even if it comes from a merge with `<<`.
fn mapping(keys_and_values: Vec<Value>) -> Value {
    let mut nodes = keys_and_values.into_iter();
    let mut map = Map::new();
    while let (Some(key), Some(value)) = (nodes.next(), nodes.next()) {
        match (key.as_str().unwrap_or_default(), value) {
            ("<<", Value::Object(merged)) => map.extend(merged),
            // When `<<` merges a list of maps, earlier maps win, so they are applied last.
            ("<<", Value::Array(maps)) => {
                for merged in maps.iter().rev().filter_map(Value::as_object) {
                    map.extend(merged.clone());
                }
            }
            (key, value) => {
                map.insert(key.to_owned(), value);
            }
        }
    }
    Value::Object(map)
}

fn depth(node: &Value) -> usize {
    match node {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn syntax_error(error: ScanError) -> ConfigError {
    ConfigError::Syntax {
        problem: error.info(),
        line: error.marker().line(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn scalars_keep_their_spelling() {
        let tree = parse("a: 007\nb: [1e3, true, 'null', '']\nc:\nd: ~\ne: null\n").unwrap();
        let list = ["1e3", "true", "null", ""];
        assert_eq!(
            tree,
            json!({ "a": "007", "b": list, "c": null, "d": null, "e": null })
        );
    }

    #[test]
    fn an_empty_value_of_any_type_leaves_the_default() {
        for empty in ["{}", "[]", "''", "Null", "NULL"] {
            let tree = parse_without_empty_fields(&format!("env: {empty}\nargs: ['']")).unwrap();
            assert_eq!(tree, json!({ "args": [""] }), "{empty}");
        }
    }

    #[test]
    fn an_extension_has_numbers_and_booleans() {
        let tree = parse("a: 1\nextension: {1: 1.5, b: [yes, '2', c]}\nd: no").unwrap();
        let extension = json!({ "1": 1.5, "b": [true, "2", "c"] });
        assert_eq!(tree, json!({ "a": "1", "extension": extension, "d": "no" }));
    }

    #[test]
    fn aliases_and_merges_are_resolved() {
        let anchors = "a: &a {k: &s first}\nb: &b {k: second, l: x}\n";
        for (node, expected) in [
            ("[*s, *a]", json!(["first", { "k": "first" }])),
            ("{<<: *b, k: own}", json!({ "k": "own", "l": "x" })),
            ("{k: own, <<: [*a, *b]}", json!({ "k": "first", "l": "x" })),
        ] {
            assert_eq!(
                parse(&format!("{anchors}c: {node}")).unwrap()["c"],
                expected,
                "{node}"
            );
        }
    }

    #[test]
    fn depth_and_size_are_limited_with_aliases_too() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        let deep_alias = format!("a: &a {}\nb: [*a]", nested(DEPTH_MAX - 1));
        let many_copies = format!("a: &a {}\nb: [{}]", "x".repeat(4096), "*a,".repeat(1024));
        for text in [&nested(DEPTH_MAX + 1), &deep_alias, &many_copies, "&a [*a]"] {
            assert!(
                matches!(parse(text), Err(ConfigError::TooComplex)),
                "{text:.80}"
            );
        }
    }

    fn any_tree() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![Just(Value::Null), "[ -~é\n]{0,6}".prop_map(Value::String)];
        leaf.prop_recursive(3, 12, 3, |node| {
            prop_oneof![
                prop::collection::vec(node.clone(), 0..3).prop_map(Value::Array),
                prop::collection::vec(("[a-z-]{0,4}", node), 0..3).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn json_is_read_as_the_same_tree_with_any_line_ends(tree in any_tree()) {
            let pretty = format!("{tree:#}");
            for text in [tree.to_string(), pretty.replace('\n', "\r\n"), pretty] {
                prop_assert_eq!(&parse(&text).unwrap(), &tree, "{}", text);
            }
        }

        #[test]
        fn line_ends_do_not_change_the_result_for_any_text(
            text in r#"([\[\]{},?!&*|>'"\\#aé \n\t]|: |- |\n  |---){0,16}"#
        ) {
            prop_assert_eq!(parse(&text).ok(), parse(&text.replace('\n', "\r\n")).ok());
        }
    }
}
