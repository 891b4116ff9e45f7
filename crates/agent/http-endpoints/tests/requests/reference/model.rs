//! The parts of an OpenAPI document that the checks and the Markdown page need.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

#[derive(Deserialize)]
pub struct Document {
    /// The topics, in the order of the page.
    pub tags: Vec<Topic>,
    /// The operations by path, and then by method in lower case.
    pub paths: Entries<Entries<Operation>>,
    pub components: Components,
}

impl Document {
    pub fn endpoints(&self) -> Vec<Endpoint<'_>> {
        let mut endpoints = Vec::new();
        for (path, operations) in &self.paths.0 {
            for (method, operation) in &operations.0 {
                endpoints.push(Endpoint {
                    method: method.to_uppercase(),
                    path,
                    operation,
                });
            }
        }
        endpoints
    }
}

/// An operation, with its method and its path.
pub struct Endpoint<'a> {
    pub method: String,
    pub path: &'a str,
    pub operation: &'a Operation,
}

impl Endpoint<'_> {
    pub fn name(&self) -> String {
        format!("{} {}", self.method, self.path)
    }
}

#[derive(Deserialize)]
pub struct Topic {
    pub name: String,
    pub description: String,
}

#[derive(Deserialize)]
pub struct Components {
    pub parameters: Entries<Parameter>,
    pub responses: Entries<Payload>,
    pub schemas: Entries<Schema>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Operation {
    pub tags: Vec<String>,
    pub operation_id: String,
    pub summary: String,
    pub description: String,
    pub parameters: Vec<Parameter>,
    pub request_body: Option<Payload>,
    /// The responses by status.
    pub responses: Entries<Payload>,
    #[serde(rename = "x-permission")]
    pub permission: String,
    #[serde(rename = "x-tribune-only")]
    pub is_tribune_only: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Parameter {
    #[serde(rename = "$ref")]
    pub reference: Option<Reference>,
    pub name: String,
    #[serde(rename = "in")]
    pub location: Location,
    pub required: bool,
    pub description: String,
    pub schema: Schema,
}

#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Location {
    #[default]
    Query,
    Path,
    Header,
}

/// The body of a request, or a response.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Payload {
    #[serde(rename = "$ref")]
    pub reference: Option<Reference>,
    pub description: String,
    pub headers: Entries<Parameter>,
    /// The forms of the body, by content type.
    pub content: Entries<Content>,
}

#[derive(Deserialize)]
pub struct Content {
    pub schema: Option<Schema>,
    pub example: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Schema {
    #[serde(rename = "$ref")]
    pub reference: Option<Reference>,
    #[serde(rename = "type")]
    pub types: Option<Types>,
    pub description: String,
    pub properties: Entries<Schema>,
    pub required: Vec<String>,
    pub items: Option<Box<Schema>>,
    pub additional_properties: Option<MapValues>,
    #[serde(rename = "enum")]
    pub values: Vec<Value>,
    pub default: Option<Value>,
    #[serde(alias = "oneOf")]
    pub any_of: Vec<Schema>,
    pub all_of: Vec<Schema>,
}

impl Schema {
    /// Returns the schema of the values, if this schema describes a map.
    pub fn map_values(&self) -> Option<&Schema> {
        match &self.additional_properties {
            Some(MapValues::Typed(schema)) => Some(schema),
            Some(MapValues::Untyped(_)) | None => None,
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
pub enum Types {
    One(String),
    Several(Vec<String>),
}

#[derive(Deserialize)]
#[serde(untagged)]
pub enum MapValues {
    Untyped(#[expect(dead_code, reason = "the page shows only typed values")] bool),
    Typed(Box<Schema>),
}

/// A pointer to a component, such as `#/components/schemas/Node`.
#[derive(Deserialize)]
pub struct Reference(String);

impl Reference {
    pub fn name(&self) -> &str {
        self.0.rsplit('/').next().unwrap()
    }
}

/// The entries of a JSON object, in the order in which they were written.
pub struct Entries<T>(pub Vec<(String, T)>);

impl<T> Entries<T> {
    pub fn find(&self, name: &str) -> Option<&T> {
        let (_, value) = self.0.iter().find(|(key, _)| key == name)?;
        Some(value)
    }
}

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Entries(Vec::new())
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Entries<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = Vec::new();
        for (key, value) in Map::<String, Value>::deserialize(deserializer)? {
            let value = serde_json::from_value(value)
                .map_err(|error| D::Error::custom(format!("{key}: {error}")))?;
            entries.push((key, value));
        }
        Ok(Entries(entries))
    }
}
