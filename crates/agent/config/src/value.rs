//! The generic tree that JSON and HCL are both parsed into, with a position on every node. This
//! file knows nothing of configuration keys and their types, which the module `keys_and_defaults`
//! defines.
//! Invariant: the same document in JSON and in HCL gives the same tree, except for the positions.

use std::fmt;

/// A position in a file; both numbers start at 1, columns count characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

impl Position {
    pub const START: Position = Position { line: 1, column: 1 };

    pub fn error(self, message: impl Into<String>) -> SyntaxError {
        SyntaxError {
            position: self,
            message: message.into(),
            shows_value: false,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Value {
    pub position: Position,
    pub data: Data,
}

impl Value {
    /// Converts the tree to plain JSON. If a key is repeated, the last value wins.
    pub fn to_json(&self) -> serde_json::Value {
        match &self.data {
            Data::Null => serde_json::Value::Null,
            Data::Bool(truth) => (*truth).into(),
            Data::Int(number) => (*number).into(),
            Data::Float(number) => (*number).into(),
            Data::Text(text) => text.clone().into(),
            Data::List(items) => items.iter().map(Value::to_json).collect(),
            Data::Object(members) => members
                .iter()
                .map(|member| (&member.key, member.value.to_json()))
                .collect(),
        }
    }

    /// Converts the tree to JSON, collecting the values of a repeated key into a list.
    /// Configuration entries need this for their repeated blocks.
    pub fn to_json_with_blocks(&self) -> serde_json::Value {
        let members = match &self.data {
            Data::List(items) => return items.iter().map(Value::to_json_with_blocks).collect(),
            Data::Object(members) => members,
            _ => return self.to_json(),
        };
        let mut object = serde_json::Map::new();
        for Member { key, value, .. } in members {
            let value = value.to_json_with_blocks();
            match object.get_mut(key) {
                Some(serde_json::Value::Array(earlier)) => earlier.push(value),
                Some(first) => *first = serde_json::Value::Array(vec![first.take(), value]),
                None => {
                    object.insert(key.clone(), value);
                }
            }
        }
        object.into()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Data {
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<Value>),
    /// The members in the order of the file. Repeated keys stay repeated.
    Object(Vec<Member>),
}

/// A key of an object, with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub key: String,
    pub position: Position,
    pub value: Value,
}

impl Data {
    /// The name of the type in messages about a wrong type. These are Go's names for the types.
    pub fn type_name(&self) -> &'static str {
        match self {
            Data::Null => "nil",
            Data::Bool(_) => "bool",
            Data::Int(_) => "int",
            Data::Float(_) => "float64",
            Data::Text(_) => "string",
            Data::List(_) => "[]interface {}",
            Data::Object(_) => "map[string]interface {}",
        }
    }
}

/// A syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    pub position: Position,
    pub message: String,
    /// True if the message quotes a value, which may be a secret.
    pub shows_value: bool,
}

/// The size limit of a configuration file, which is read into memory whole.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// The nesting limit of lists and objects. Real files stay below 10; the parsers recurse per level.
pub const DEPTH_MAX: usize = 64;

/// The byte that a backslash and this character stand for in Go.
pub(crate) fn unescape(name: char) -> Option<u8> {
    match name {
        'a' => Some(0x07), // bell
        'b' => Some(0x08), // backspace
        't' => Some(b'\t'),
        'n' => Some(b'\n'),
        'v' => Some(0x0b), // vertical tab
        'f' => Some(0x0c), // form feed
        'r' => Some(b'\r'),
        '\\' => Some(b'\\'),
        '"' => Some(b'"'),
        _ => None,
    }
}

/// A cursor over text that keeps the position of the next character.
pub struct Cursor<'a> {
    rest: &'a str,
    position: Position,
}

impl<'a> Cursor<'a> {
    pub fn new(text: &'a str) -> Self {
        Cursor {
            rest: text,
            position: Position::START,
        }
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn rest(&self) -> &'a str {
        self.rest
    }

    pub fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    pub fn advance(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next()?;
        self.rest = chars.as_str();
        if next == '\n' {
            self.position = Position {
                line: self.position.line + 1,
                column: 1,
            };
        } else {
            self.position.column += 1;
        }
        Some(next)
    }

    /// Skips the text if it is next, and returns whether it was.
    pub fn eat(&mut self, text: &str) -> bool {
        let found = self.rest.starts_with(text);
        if found {
            for _ in text.chars() {
                self.advance();
            }
        }
        found
    }

    /// Takes characters while the condition holds.
    pub fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        let start = self.rest;
        while self.peek().is_some_and(&wanted) {
            self.advance();
        }
        let taken_bytes = start.len() - self.rest.len();
        start.get(..taken_bytes).unwrap_or(start)
    }

    pub fn error(&self, message: impl Into<String>) -> SyntaxError {
        self.position.error(message)
    }
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// Returns a copy of `value` with all source positions reset, so that tests can compare a JSON
    /// document with an HCL one.
    pub fn without_positions(value: &Value) -> Value {
        let data = match &value.data {
            Data::List(items) => Data::List(items.iter().map(without_positions).collect()),
            Data::Object(members) => Data::Object(
                members
                    .iter()
                    .map(|member| Member {
                        key: member.key.clone(),
                        position: Position::START,
                        value: without_positions(&member.value),
                    })
                    .collect(),
            ),
            plain => plain.clone(),
        };
        Value {
            position: Position::START,
            data,
        }
    }
}
