//! Decodes the YAML of a kubeconfig. Every scalar is a string or null, so a token or a name that
//! looks like a number keeps its spelling.

use granit_parser::{Event, Parser, ScanError};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tribune_api::decode::{self, Unknown};

use crate::error::ConfigError;

/// A kubeconfig has seven levels.
const DEPTH_MAX: usize = 32;
/// kubectl reads YAML 1.1.
const TRUE_SPELLINGS: [&str; 11] =
    ["true", "True", "TRUE", "yes", "Yes", "YES", "y", "Y", "on", "On", "ON"];

/// Decodes the first document. Unknown keys are ignored.
pub(super) fn decode<T: DeserializeOwned + Default>(text: &str) -> Result<T, ConfigError> {
    let mut tree = parse(text)?;
    drop_empty_fields(&mut tree);
    Ok(decode::from_value(tree, Unknown::Ignore)?)
}

/// An empty value of any type leaves the default: tools write `env: {}` for an empty list.
fn drop_empty_fields(node: &mut Value) {
    match node {
        Value::Array(items) => items.iter_mut().for_each(drop_empty_fields),
        Value::Object(fields) => fields.retain(|key, value| {
            // An extension goes to its plugin as it is.
            if key == "extension" {
                return true;
            }
            drop_empty_fields(value);
            match value {
                Value::String(text) => !text.is_empty(),
                Value::Array(items) => !items.is_empty(),
                Value::Object(fields) => !fields.is_empty(),
                _ => !value.is_null(),
            }
        }),
        _ => {}
    }
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct YamlBool(String);

impl YamlBool {
    pub fn is_true(&self) -> bool {
        TRUE_SPELLINGS.contains(&self.0.as_str())
    }
}

/// Builds the tree that the decoder reads.
fn parse(text: &str) -> Result<Value, ConfigError> {
    // The items of each open list, or the keys and values of each open map in turn.
    let mut open: Vec<Vec<Value>> = Vec::new();
    for step in Parser::new_from_str(text) {
        let (event, _) = step.map_err(syntax_error)?;
        let node = match event {
            Event::Scalar { value, style, .. } => {
                let is_null =
                    style.is_plain() && ["", "~", "null", "Null", "NULL"].contains(&&*value);
                if is_null { Value::Null } else { Value::String(value.into_owned()) }
            }
            Event::SequenceStart { .. } | Event::MappingStart { .. } => {
                if open.len() == DEPTH_MAX {
                    return Err(ConfigError::TooComplex);
                }
                open.push(Vec::new());
                continue;
            }
            Event::SequenceEnd { .. } => Value::Array(open.pop().unwrap_or_default()),
            Event::MappingEnd { .. } => mapping(open.pop().unwrap_or_default()),
            Event::Alias { .. } => return Err(ConfigError::TooComplex),
            _ => continue,
        };
        match open.last_mut() {
            Some(parent) => parent.push(node),
            None => return Ok(node),
        }
    }
    Ok(Value::Null)
}

fn mapping(keys_and_values: Vec<Value>) -> Value {
    let mut nodes = keys_and_values.into_iter();
    let mut map = Map::new();
    while let (Some(key), Some(value)) = (nodes.next(), nodes.next()) {
        map.insert(key.as_str().unwrap_or_default().to_owned(), value);
    }
    Value::Object(map)
}

fn syntax_error(error: ScanError) -> ConfigError {
    ConfigError::Syntax { problem: error.info(), line: error.marker().line() }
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
        assert_eq!(tree, json!({ "a": "007", "b": list, "c": null, "d": null, "e": null }));
    }

    #[test]
    fn an_empty_value_of_any_type_leaves_the_default() {
        for empty in ["{}", "[]", "''", "Null", "NULL"] {
            let plugin: crate::plugin::Plugin =
                decode(&format!("env: {empty}\nargs: ['']")).unwrap();
            assert!(plugin.env.is_empty() && plugin.args == [""], "{empty}");
        }
    }

    #[test]
    fn aliases_and_deep_nesting_are_refused() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        for text in ["a: &x 1\nb: *x", &nested(DEPTH_MAX + 1)] {
            assert!(matches!(parse(text), Err(ConfigError::TooComplex)), "{text}");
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
