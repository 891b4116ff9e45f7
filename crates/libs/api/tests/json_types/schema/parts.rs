//! All fields and elements that a body of some type may have, and documents made of them, for tests
//! that must cover every field.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tribune_api::schema::{Schema, Type};

/// One step of the way from the top of a body to a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Way {
    /// A field, by its name and the other names it has.
    Field(&'static str, Vec<&'static str>),
    /// An element of a list.
    Item,
    /// An entry of a map.
    Entry,
}

/// A value that a body of some type may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub way: Vec<Way>,
    pub kind: Type,
}

/// All parts of `T`, the whole first; an object within itself is not entered again.
pub fn parts<T: DeserializeOwned>() -> Vec<Part> {
    let schema = Schema::of::<T>();
    let mut found = Vec::new();
    add(
        &schema,
        &schema.root,
        Vec::new(),
        &mut Vec::new(),
        &mut found,
    );
    found
}

fn add(
    schema: &Schema,
    kind: &Type,
    way: Vec<Way>,
    within: &mut Vec<&'static str>,
    found: &mut Vec<Part>,
) {
    found.push(Part {
        way: way.clone(),
        kind: kind.clone(),
    });
    let step = |next: Way| way.iter().cloned().chain([next]).collect::<Vec<_>>();
    match kind {
        Type::List(item) => add(schema, item, step(Way::Item), within, found),
        Type::Map(entry) => add(schema, entry, step(Way::Entry), within, found),
        Type::Object(name) if !within.contains(name) => {
            within.push(name);
            for field in schema.fields(name) {
                let (name, others) = field.names.split_first().unwrap();
                let way = step(Way::Field(name, others.to_vec()));
                add(schema, &field.holds, way, within, found);
            }
            within.pop();
        }
        _ => {}
    }
}

/// Puts `value` into `body` at the end of `way`, making lists and objects on the way where there
/// are none. Of the names of a field in three cases each, `spelling` picks one; 0 is its own.
pub fn put(body: &mut Value, way: &[Way], value: Value, spelling: usize) {
    let Some((first, rest)) = way.split_first() else {
        *body = value;
        return;
    };
    let inner = match first {
        Way::Item => {
            if body.as_array().is_none_or(Vec::is_empty) {
                *body = Value::Array(vec![Value::Null]);
            }
            &mut body[0]
        }
        Way::Entry => entry(body, "key"),
        Way::Field(name, others) => {
            let names = std::iter::once(name).chain(others);
            let alias = spelling / 3;
            let letter_case = spelling % 3;
            let name = *names.cycle().nth(alias).unwrap();
            match letter_case {
                0 => entry(body, name),
                1 => entry(body, &name.to_lowercase()),
                _ => entry(body, &name.to_uppercase()),
            }
        }
    };
    put(inner, rest, value, spelling);
}

fn entry<'b>(body: &'b mut Value, name: &str) -> &'b mut Value {
    if !body.is_object() {
        *body = Value::Object(Map::new());
    }
    &mut body[name]
}
