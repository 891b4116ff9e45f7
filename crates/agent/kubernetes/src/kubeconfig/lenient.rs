//! Decodes a part of a kubeconfig, and leaves out the values that have the wrong type.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tribune_api::decode::{self, Unknown};

use super::warning::{Warning, first_word};
use crate::error::ConfigError;

/// Without these, a request would have more permissions or take another route than intended.
const STRICT_KEYS: [&str; 2] = ["as", "proxy-url"];

/// `name` says in warnings what `tree` is, and `path` is its file.
pub(super) fn decode<T: DeserializeOwned + Default>(
    path: &Path,
    name: &str,
    mut tree: Value,
    warnings: &mut Vec<Warning>,
) -> Result<T, ConfigError> {
    let fits = |tree| decode::from_value::<T>(tree, Unknown::Ignore).is_ok();
    if !prune(&mut tree, name, &fits, warnings) {
        return Ok(T::default());
    }
    decode::from_value(tree, Unknown::Ignore).map_err(|why| ConfigError::WrongType {
        path: path.to_owned(),
        why,
    })
}

/// Removes what does not fit from a list or a map. False if `node` itself has the wrong type.
/// `fits` tries a value in the place of `node`.
fn prune(
    node: &mut Value,
    name: &str,
    fits: &dyn Fn(Value) -> bool,
    warnings: &mut Vec<Warning>,
) -> bool {
    if fits(node.clone()) {
        return true;
    }
    match node {
        Value::Array(items) if fits(Value::Array(Vec::new())) => {
            items.retain_mut(|item| prune(item, name, &|item| fits(json!([item])), warnings));
        }
        Value::Object(fields) if fits(Value::Object(Map::new())) => fields.retain(|key, value| {
            let field_fits = |value: Value| fits(Value::from_iter([(key.as_str(), value)]));
            let name = format!("{:?} of {name}", first_word(key));
            STRICT_KEYS.contains(&key.as_str()) || prune(value, &name, &field_fits, warnings)
        }),
        _ => {
            warnings.push(Warning::WrongType(name.to_owned()));
            return false;
        }
    }
    true
}
