//! Reads an entry by the table in `schema.txt`, in any spelling that Consul accepts: names in any
//! case or with underscores, numbers as strings, and the blocks of HCL.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};
use tribune_api::duration::GoDuration;
use tribune_api::schema::is_same_field;

use crate::Fields;

struct Field {
    name: &'static str,
    holds: &'static str,
    is_always_shown: bool,
    is_idle: bool,
    needs_envoy: bool,
}

static OBJECTS: LazyLock<BTreeMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let (mut objects, mut object) = (BTreeMap::<_, Vec<_>>::new(), "");
    for line in include_str!("schema.txt").lines().filter(|line| !line.starts_with('#')) {
        let words;
        (object, words) = line.split_once(" = ").unwrap_or((object, line));
        for word in words.split_whitespace() {
            let (name, holds) = word.split_once(':').unwrap_or((word, "string"));
            let (is_always_shown, is_idle) = (name.contains('!'), name.contains('~'));
            let field = Field {
                name: name.trim_end_matches(['!', '~', '^']),
                needs_envoy: name.contains('^'),
                holds,
                is_always_shown,
                is_idle,
            };
            objects.entry(object).or_default().push(field);
        }
    }
    objects
});

/// A client may send an entry back as it has read it.
const COMPUTED: [&str; 3] = ["Hash", "CreateIndex", "ModifyIndex"];

pub fn is_kind(name: &str) -> bool {
    name.starts_with(char::is_lowercase) && OBJECTS.contains_key(name)
}

/// One pass over an entry, and what it has found.
#[derive(Default)]
pub(super) struct Reader {
    /// True to write all durations as numbers, as Consul's snapshots do.
    pub writes_nanos: bool,
    pub unknown: Vec<String>,
    pub mistyped: Vec<String>,
    /// The paths of the fields that are set, and have no effect.
    pub idle: Vec<String>,
    /// The paths of the fields that are set, and that only Envoy obeys.
    pub for_envoy: Vec<String>,
}

impl Reader {
    pub fn read(&mut self, holds: &str, value: &Value, path: &str) -> Value {
        match holds.split_at_checked(1) {
            Some(("*" | "[" | "{", _)) if value.is_null() => Value::Null,
            Some(("*", inner)) => self.read(inner, value, path),
            Some(("[", inner)) => {
                let items = blocks(value).into_iter().enumerate();
                items.map(|(at, item)| self.read(inner, item, &format!("{path}[{at}]"))).collect()
            }
            Some(("{", inner)) => {
                let mut map = Map::new();
                for (name, item) in self.members(value, path) {
                    map.insert(name.to_owned(), self.read(inner, item, &format!("{path}[{name}]")));
                }
                map.sort_keys();
                map.into()
            }
            _ => match OBJECTS.get(holds) {
                Some(fields) => self.object(fields, value, path),
                None => self.scalar(holds, value).unwrap_or_else(|| {
                    self.mistyped.push(match holds {
                        "duration" | "nanos" => format!("'{path}' time: invalid duration"),
                        _ => format!("'{path}' expected type '{holds}'"),
                    });
                    Value::Null
                }),
            },
        }
    }

    fn object(&mut self, fields: &[Field], value: &Value, path: &str) -> Value {
        let (members, mut object) = (self.members(value, path), Map::new());
        let below =
            |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        for (name, value) in &members {
            let is = |known: &&str| is_same_field(known, name);
            let is_known = fields.iter().any(|field| is(&field.name)) || COMPUTED.iter().any(is);
            let hint = match ["namespace", "partition"].into_iter().find(is) {
                Some(_) if !value.has("") || *value == "default" => continue,
                Some("partition") if path.contains("Consumers") => continue,
                Some(what) => format!(", {what}s are a consul enterprise feature"),
                None if is_known => continue,
                None => String::new(),
            };
            self.unknown.push(format!("invalid config key {:?}{hint}", below(name)));
        }
        for field in fields {
            let mut given = members.iter().filter(|(name, _)| is_same_field(name, field.name));
            let value = given.next().map_or(&Value::Null, |(_, value)| value);
            let path = below(field.name);
            self.mistyped.extend(given.next().map(|_| format!("'{path}' is set more than once")));
            let value = self.read(field.holds, value, &path);
            self.for_envoy.extend((field.needs_envoy && value.has("")).then(|| path.clone()));
            self.idle.extend((field.is_idle && value.has("")).then_some(path));
            let is_set = match &value {
                Value::Object(map) => !map.is_empty() || !field.holds.starts_with('{'),
                value => value.has("") || field.holds.starts_with('*') && !value.is_null(),
            };
            if is_set || field.is_always_shown {
                object.insert(field.name.to_owned(), value);
            }
        }
        object.into()
    }

    fn members<'a>(&mut self, value: &'a Value, path: &str) -> Vec<(&'a str, &'a Value)> {
        let blocks = blocks(value);
        if blocks.iter().any(|block| !block.is_object() && !block.is_null()) {
            self.mistyped.push(format!("'{path}' expected a map"));
        }
        blocks.into_iter().flat_map(|block| block.pairs("")).collect()
    }

    fn scalar(&self, holds: &str, value: &Value) -> Option<Value> {
        let text = match value {
            _ if holds == "any" => return Some(value.clone()),
            Value::Array(_) | Value::Object(_) => return None,
            Value::Null | Value::String(_) => value.text("").to_owned(),
            Value::Bool(_) | Value::Number(_) => value.to_string(),
        };
        let number = crate::fields::or(text.strip_suffix(".0").unwrap_or(&text), "0");
        Some(match holds {
            "bool" => tribune_api::flags::parse_bool(number)?.into(),
            "int" => number.parse::<i64>().ok()?.into(),
            "uint" => number.parse::<u32>().ok()?.into(),
            "float" => number.parse::<serde_json::Number>().ok()?.into(),
            "duration" | "nanos" => {
                let time = if value.is_number() {
                    GoDuration(number.parse().ok()?)
                } else {
                    number.parse().ok()?
                };
                let is_number = holds == "nanos" || self.writes_nanos || time.0 == 0;
                if is_number { time.0.into() } else { time.to_string().into() }
            }
            "string" => text.into(),
            _ => return None,
        })
    }
}

/// In HCL, one block looks like an object, and a repeated one like a list.
fn blocks(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(items) => items.iter().flat_map(blocks).collect(),
        value => vec![value],
    }
}
