//! Reads the YAML of a kubeconfig as JSON in which every scalar is a string or null.

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::{Value, json};

use crate::error::KubernetesError;

/// A kubeconfig has seven levels.
const DEPTH_MAX: usize = 32;

pub(crate) fn read(text: &str) -> Result<Value, KubernetesError> {
    // The items of each open list, or the keys and values of each open map.
    let mut open: Vec<Vec<Value>> = Vec::new();
    for event in Parser::new_from_str(text) {
        let value = match event.map_err(KubernetesError::config)?.0 {
            Event::Scalar(text, ScalarStyle::Plain, ..) if ["null", "~"].contains(&&*text) => {
                Value::Null
            }
            Event::Scalar(text, ..) => json!(text),
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() < DEPTH_MAX => {
                open.push(Vec::new());
                continue;
            }
            Event::SequenceStart(..) | Event::MappingStart(..) | Event::Alias(_) => {
                return Err(KubernetesError::config(
                    "it has YAML aliases or too many levels: rewrite it with \
                     `kubectl config view --raw`",
                ));
            }
            Event::SequenceEnd => open.pop().into(),
            Event::MappingEnd => {
                let items = open.pop().unwrap_or_default();
                items
                    .as_chunks()
                    .0
                    .iter()
                    .map(|[key, value]| (key.as_str().unwrap_or(""), value.clone()))
                    .collect()
            }
            _ => continue,
        };
        match open.last_mut() {
            Some(items) => items.push(value),
            None => return Ok(value),
        }
    }
    Ok(Value::Null)
}
