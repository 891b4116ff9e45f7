//! Writes the types and the fields of a schema as Markdown.

use serde_json::Value;
use tribune_testkit::reference::anchor;

use super::model::{Schema, Types};

/// Returns a phrase such as "array of string or null". A named schema becomes a link.
pub fn type_name(schema: &Schema) -> String {
    if let Some(reference) = &schema.reference {
        return format!("[{}](#{})", reference.name(), anchor(reference.name()));
    }
    if !schema.all_of.is_empty() {
        let parts: Vec<String> = schema.all_of.iter().map(type_name).collect();
        return parts.join(" and ");
    }
    let alternatives: Vec<String> = match &schema.types {
        Some(Types::One(name)) => vec![json_type_name(name, schema)],
        Some(Types::Several(names)) => names
            .iter()
            .map(|name| json_type_name(name, schema))
            .collect(),
        None if schema.any_of.is_empty() => vec!["any value".to_owned()],
        None => schema.any_of.iter().map(type_name).collect(),
    };
    alternatives.join(" or ")
}

fn json_type_name(name: &str, schema: &Schema) -> String {
    match (name, schema.items.as_deref(), schema.map_values()) {
        ("array", Some(items), _) => format!("array of {}", type_name(items)),
        ("object", _, Some(values)) => format!("map of {}", type_name(values)),
        _ => name.to_owned(),
    }
}

/// A parameter, a header, or a field of an object.
pub struct Field<'a> {
    pub name: &'a str,
    pub schema: &'a Schema,
    pub is_required: bool,
    pub description: &'a str,
}

impl Field<'_> {
    /// Returns the field as an item of a list, without indentation.
    pub fn item(&self) -> String {
        let mut facts = type_name(self.schema);
        if self.is_required {
            facts += ", required";
        }
        if let Some(default) = &self.schema.default {
            facts += &format!(", default {}", literal(default));
        }

        let mut sentences = Vec::new();
        if !self.description.is_empty() {
            sentences.push(one_line(self.description));
        }
        if !self.schema.values.is_empty() {
            let values: Vec<String> = self.schema.values.iter().map(literal).collect();
            sentences.push(format!("Values: {}.", values.join(", ")));
        }
        if sentences.is_empty() {
            return format!("- `{}` ({facts})\n", self.name);
        }
        format!("- `{}` ({facts}): {}\n", self.name, sentences.join(" "))
    }
}

/// Lists the fields that a schema defines itself, and below each one its own fields. `depth` is the
/// level of indentation.
pub fn list(schema: &Schema, depth: usize) -> String {
    let mut text = String::new();
    for (name, field_schema) in &schema.properties.0 {
        let field = Field {
            name,
            schema: field_schema,
            is_required: schema.required.contains(name),
            description: &field_schema.description,
        };
        text += &"  ".repeat(depth);
        text += &field.item();
        text += &list(field_schema, depth + 1);
    }
    let elements = schema.items.as_deref().or(schema.map_values());
    let parts = schema.any_of.iter().chain(&schema.all_of);
    for part in parts.chain(elements) {
        text += &list(part, depth);
    }
    text
}

/// Joins the lines of a description, so that it fits into an item of a list.
pub fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn literal(value: &Value) -> String {
    match value.as_str() {
        Some(text) if !text.is_empty() => format!("`{text}`"),
        _ => format!("`{value}`"),
    }
}
