//! Decodes a part of a kubeconfig, and leaves out the values that have the wrong type.
//!
//! Those values are found by trial. To test a nested value, it is wrapped in copies of its
//! enclosing lists and objects that contain nothing else, and that small document is decoded. Each
//! level of the recursion adds one such wrapper to the test, which is called `fits`.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tribune_api::decode::{self, Unknown};

use super::warning::{Warning, first_word};
use crate::error::ConfigError;

/// Keys for which a value of the wrong type is an error. If they were ignored, a request would have
/// more permissions than intended, or would bypass its proxy.
const STRICT_KEYS: [&str; 2] = ["as", "proxy-url"];

/// Decodes `tree`, and skips values of the wrong type with a warning. `name` describes `tree` in
/// those warnings, and `path` is the file that it comes from.
pub(super) fn decode<T: DeserializeOwned + Default>(
    path: &Path,
    name: &str,
    mut tree: Value,
    warnings: &mut Vec<Warning>,
) -> Result<T, ConfigError> {
    let fits = |candidate| decode::from_value::<T>(candidate, Unknown::Ignore).is_ok();
    let has_right_type = prune(&mut tree, name, &fits, warnings);
    if !has_right_type {
        return Ok(T::default());
    }
    decode::from_value(tree, Unknown::Ignore).map_err(|error| ConfigError::WrongType {
        path: path.to_owned(),
        why: error,
    })
}

/// Recursively removes the items and fields of `node` that have the wrong type. Returns false if
/// `node` itself has the wrong type. `fits` tests whether a value would decode in place of `node`.
fn prune(
    node: &mut Value,
    name: &str,
    fits: &dyn Fn(Value) -> bool,
    warnings: &mut Vec<Warning>,
) -> bool {
    if fits(node.clone()) {
        return true;
    }
    // `node` is a part of a kubeconfig that cannot be deserialized, because some value in it has
    // the wrong type. We want to remove only that value. If an empty list or object would be
    // accepted in place of `node`, the bad value must be one of its items or fields, so recurse
    // into those. Otherwise `node` itself is the bad value.
    match node {
        Value::Array(items) if fits(Value::Array(Vec::new())) => {
            let item_fits = |candidate: Value| fits(json!([candidate]));
            items.retain_mut(|item| prune(item, name, &item_fits, warnings));
        }
        Value::Object(fields) if fits(Value::Object(Map::new())) => {
            fields.retain(|key, value| prune_field(key, value, name, fits, warnings));
        }
        _ => {
            warnings.push(Warning::WrongType(name.to_owned()));
            return false;
        }
    }
    true
}

/// Removes the nested values that have the wrong type from one field of an object. Returns false if
/// the field itself has the wrong type, in which case the caller must remove it.
fn prune_field(
    key: &str,
    value: &mut Value,
    object_name: &str,
    object_fits: &dyn Fn(Value) -> bool,
    warnings: &mut Vec<Warning>,
) -> bool {
    if STRICT_KEYS.contains(&key) {
        return true;
    }
    let field_fits = |candidate: Value| object_fits(Value::from_iter([(key, candidate)]));
    let field_name = format!("{:?} of {object_name}", first_word(key));
    prune(value, &field_name, &field_fits, warnings)
}
