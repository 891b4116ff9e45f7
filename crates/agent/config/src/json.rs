//! Parses a JSON configuration file into a tree of `Value`s, each with its line and column. The
//! HTTP API's parser reads the text, and calls `TreeBuilder` to create each node. The error
//! messages are the same as in Go.
//!
//! Invariant: accepts exactly JSON (no comments, no trailing commas), nested to DEPTH_MAX.

use serde_json::Value as Json;
use tribune_api::decode::parse::{Field, ParseError, Tree, parse_into};

use super::value::{Cursor, DEPTH_MAX, Data, Member, Position, SyntaxError, Value};

/// Parses one JSON document, which only whitespace may follow.
///
/// # Errors
/// The first position where the text is not JSON.
pub fn parse(text: &str) -> Result<Value, SyntaxError> {
    let mut builder = TreeBuilder {
        text,
        cursor: Cursor::new(text),
    };
    let parsed = parse_into(text.as_bytes(), &mut builder);
    let (message, offset) = match parsed {
        Ok((value, end)) => {
            let after_value = text.get(end..).unwrap_or_default();
            let rest = after_value.trim_start_matches([' ', '\t', '\r', '\n']);
            let Some(unexpected) = rest.chars().next() else {
                return Ok(value);
            };
            let message = format!("invalid character '{unexpected}' after top-level value");
            (message, text.len() - rest.len())
        }
        Err((ParseError::Empty | ParseError::Truncated, offset)) => {
            ("unexpected end of JSON input".to_owned(), offset)
        }
        Err((ParseError::TooDeep, offset)) => {
            (format!("exceeded max depth of {DEPTH_MAX}"), offset)
        }
        Err((error, offset)) => (error.to_string(), offset),
    };
    Err(builder.position(offset).error(message))
}

/// Creates the nodes of the tree, and converts their byte offsets to lines and columns. The offsets
/// that it is asked for must not decrease.
struct TreeBuilder<'a> {
    text: &'a str,
    cursor: Cursor<'a>,
}

impl TreeBuilder<'_> {
    /// Returns the byte offset in `text` that the cursor has reached.
    fn cursor_offset(&self) -> usize {
        self.text.len() - self.cursor.rest().len()
    }
}

impl Tree for TreeBuilder<'_> {
    type Node = Value;
    type Position = Position;
    const DEPTH_MAX: usize = DEPTH_MAX;

    fn position(&mut self, offset: usize) -> Position {
        while self.cursor_offset() < offset {
            self.cursor.advance();
        }
        self.cursor.position()
    }

    fn scalar(&mut self, position: Position, value: Json) -> Value {
        let data = match value {
            Json::Bool(boolean) => Data::Bool(boolean),
            // An integer that does not fit in an `i64` becomes a float.
            Json::Number(number) => match number.as_i64() {
                Some(integer) => Data::Int(integer),
                None => Data::Float(number.as_f64().unwrap_or_default()),
            },
            Json::String(text) => Data::Text(text),
            _ => Data::Null,
        };
        Value { position, data }
    }

    fn array(&mut self, position: Position, items: Vec<Value>) -> Value {
        Value {
            position,
            data: Data::List(items),
        }
    }

    fn object(&mut self, position: Position, fields: Vec<Field<Self>>) -> Value {
        let member = |(key, position, value)| Member {
            key,
            position,
            value,
        };
        Value {
            position,
            data: Data::Object(fields.into_iter().map(member).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::value::Position;
    use super::*;

    #[test]
    fn every_value_and_member_has_its_position() {
        let tree = parse("{\n  \"a\": [1,\n  -2.5]}").unwrap();
        let Data::Object(members) = &tree.data else {
            panic!("no object")
        };
        assert_eq!(members[0].position, Position { line: 2, column: 3 });
        let Data::List(items) = &members[0].value.data else {
            panic!("no list")
        };
        assert_eq!(items[0].position, Position { line: 2, column: 9 });
        assert_eq!(items[1].position, Position { line: 3, column: 3 });
        assert_eq!(items[1].data, Data::Float(-2.5));
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        let cases = [
            (
                "{\"a\":1,}",
                "1:8 invalid character '}' looking for beginning of object key string",
            ),
            ("{\"a\" 1}", "1:6 invalid character '1' after object key"),
            (
                "{\"a\":1 2}",
                "1:8 invalid character '2' after object key:value pair",
            ),
            ("[1 2]", "1:4 invalid character '2' after array element"),
            ("{} x", "1:4 invalid character 'x' after top-level value"),
            ("", "1:1 unexpected end of JSON input"),
            ("{\"a\":", "1:6 unexpected end of JSON input"),
            ("tru", "1:4 unexpected end of JSON input"),
            (
                "trux",
                "1:4 invalid character 'x' in literal true (expecting 'e')",
            ),
            ("\"a\nb\"", "1:3 invalid character '\\n' in string literal"),
            ("\"\\q\"", "1:3 invalid character 'q' in string escape code"),
            ("01", "1:2 invalid character '1' after top-level value"),
            (
                "1e999",
                "1:6 json: cannot unmarshal number 1e999 into Go value of type float64",
            ),
        ];
        for (text, complaint) in cases {
            let error = parse(text).unwrap_err();
            assert_eq!(
                format!("{} {}", error.position, error.message),
                complaint,
                "{text}"
            );
        }
    }

    #[test]
    fn nesting_has_a_limit() {
        let deep = "[".repeat(100_000);
        assert!(
            parse(&deep)
                .unwrap_err()
                .message
                .contains("exceeded max depth of 64")
        );
    }

    proptest! {
        #[test]
        fn agrees_with_serde_json(text in "[\\[\\]{}:,\"a\\\\u0-9eE+. tfn-]{0,24}") {
            let ours = parse(&text).map(|tree| tree.to_json());
            match serde_json::from_str::<serde_json::Value>(&text) {
                Ok(theirs) => prop_assert!(
                    ours.as_ref().is_ok_and(|ours| same(ours, &theirs)), "{:?} {}", ours, theirs
                ),
                // The replacement of half surrogates is Go's way; serde_json refuses them.
                Err(_) => prop_assert!(ours.is_err() || text.contains("\\u")),
            }
        }

        #[test]
        fn no_text_makes_it_panic(text in "\\PC*") {
            let _ = parse(&text);
        }
    }

    fn same(a: &serde_json::Value, b: &serde_json::Value) -> bool {
        match (a, b) {
            (serde_json::Value::Number(a), serde_json::Value::Number(b)) => {
                let a = a.as_f64().unwrap();
                let b = b.as_f64().unwrap();
                a == b || (a - b).abs() / a.abs().max(b.abs()) < 1e-15
            }
            (serde_json::Value::Array(a), serde_json::Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
            }
            (serde_json::Value::Object(a), serde_json::Value::Object(b)) => {
                a.len() == b.len()
                    && a.iter()
                        .all(|(key, a)| b.get(key).is_some_and(|b| same(a, b)))
            }
            _ => a == b,
        }
    }
}
