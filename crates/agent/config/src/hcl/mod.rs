//! Parses HCL 1, the language of most configuration files, into the same `Value` tree as JSON.
//!
//! It accepts two attributes on a line, quoted keys, repeated and labelled blocks, and heredocs.
//! Unlike HCL 2, it has no expressions: `${...}` stays as it is written. Input that starts with a
//! brace is read as JSON. The `depth` of a parser method is its level of nesting.
//!
//! Invariant: never panics and never recurses deeper than DEPTH_MAX.

use super::json;
use super::value::{Cursor, DEPTH_MAX, Data, Member, Position, SyntaxError, Value, unescape};
use crate::error::shortened;

/// An error quotes at most this many characters of an unquoted value, because it may be a secret.
const SHOWN_CHARS_MAX: usize = 20;
const OCTAL: u32 = 8;
const HEXADECIMAL: u32 = 16;

/// Parses one document to an object.
///
/// # Errors
/// The first syntax error.
pub fn parse(text: &str) -> Result<Value, SyntaxError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim_start().starts_with('{') {
        return json::parse(text);
    }
    let mut parser = Parser {
        cursor: Cursor::new(text),
    };
    let depth = 0;
    let members = parser.members(depth, MembersEnd::EndOfInput)?;
    Ok(Value {
        position: Position::START,
        data: Data::Object(members),
    })
}

/// Replaces a syntax error that shows an unquoted value, if one of `keys` names a secret, as
/// `token` does.
fn without_secret(keys: &[(String, Position)], error: SyntaxError) -> SyntaxError {
    if error.shows_value && keys.iter().any(|(key, _)| is_secret_key(key)) {
        error.position.error("a secret needs double quotes")
    } else {
        error
    }
}

fn is_secret_key(key: &str) -> bool {
    let key = key.to_lowercase();
    ["token", "tokens", "encrypt"]
        .iter()
        .any(|suffix| key.ends_with(suffix))
}

/// What ends a sequence of attributes and blocks.
#[derive(Clone, Copy)]
enum MembersEnd {
    EndOfInput,
    ClosingBrace,
}

struct Parser<'a> {
    cursor: Cursor<'a>,
}

impl Parser<'_> {
    /// Parses attributes and blocks up to the closing brace, or to the end of the input at the
    /// root.
    fn members(&mut self, depth: usize, end: MembersEnd) -> Result<Vec<Member>, SyntaxError> {
        self.check_depth(depth)?;
        let at_root = matches!(end, MembersEnd::EndOfInput);
        let mut members = Vec::new();
        loop {
            self.skip_blanks()?;
            match self.cursor.peek() {
                None if at_root => return Ok(members),
                None => return Err(self.cursor.error("object expected closing RBRACE got: EOF")),
                Some('}') if !at_root => {
                    self.cursor.advance();
                    return Ok(members);
                }
                Some(_) => members.push(self.member(depth)?),
            }
            self.skip_blanks()?;
            self.cursor.eat(",");
        }
    }

    /// Parses an attribute, `key = value`, or a block, `key "label" { ... }`.
    fn member(&mut self, depth: usize) -> Result<Member, SyntaxError> {
        // The first key is the name. Any further keys are the labels of a block.
        let mut keys: Vec<(String, Position)> = Vec::new();
        let value = loop {
            self.skip_blanks()?;
            let position = self.cursor.position();
            match self.cursor.peek() {
                Some('=') if keys.len() == 1 => {
                    self.cursor.advance();
                    break self
                        .value(depth + 1)
                        .map_err(|error| without_secret(&keys, error))?;
                }
                Some('=') if keys.len() > 1 => {
                    return Err(self
                        .cursor
                        .error("nested object expected: LBRACE got: ASSIGN"));
                }
                Some('{') if !keys.is_empty() => {
                    self.cursor.advance();
                    let members = self.members(depth + 1, MembersEnd::ClosingBrace);
                    let data = Data::Object(members.map_err(|error| without_secret(&keys, error))?);
                    break Value { position, data };
                }
                Some('"') => keys.push((self.string()?, position)),
                Some(c) if is_word_start(c) => keys.push((self.word(), position)),
                _ => return Err(self.key_error(&keys)),
            }
            if keys.len() > DEPTH_MAX {
                return Err(self.cursor.error(format!("more than {DEPTH_MAX} labels")));
            }
        };
        Ok(nest(keys, value))
    }

    /// Builds the error for an unexpected character after `keys`, which may be empty.
    fn key_error(&self, keys: &[(String, Position)]) -> SyntaxError {
        if keys.is_empty() {
            return self.cursor.error(format!(
                "expected: IDENT | STRING got: {}",
                self.describe_next()
            ));
        }
        let words: Vec<&str> = keys.iter().map(|(key, _)| key.as_str()).collect();
        let mut error = self.cursor.error(format!(
            "key '{}' expected start of object ('{{') or assignment ('=')",
            words.join(" ")
        ));
        // Match Consul, which reports one column further if the file ends without a newline.
        if self.cursor.peek().is_none() && error.position.column > 1 {
            error.position.column += 1;
        }
        error
    }

    fn value(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        self.check_depth(depth)?;
        self.skip_blanks()?;
        let position = self.cursor.position();
        let data = match self.cursor.peek() {
            Some('"') => Data::Text(self.string()?),
            Some('{') => {
                self.cursor.advance();
                Data::Object(self.members(depth + 1, MembersEnd::ClosingBrace)?)
            }
            Some('[') => self.list(depth)?,
            Some('<') => Data::Text(self.heredoc()?),
            Some('-' | '0'..='9') => self.number()?,
            Some(start) if is_word_start(start) => self.boolean()?,
            _ => return Err(unknown_token(position, self.describe_next())),
        };
        Ok(Value { position, data })
    }

    /// Reads a bare word. The only ones that are values are `true` and `false`.
    fn boolean(&mut self) -> Result<Data, SyntaxError> {
        let position = self.cursor.position();
        match &*self.word() {
            "true" => Ok(Data::Bool(true)),
            "false" => Ok(Data::Bool(false)),
            word => Err(SyntaxError {
                shows_value: true,
                ..unknown_token(position, format!("IDENT {word}"))
            }),
        }
    }

    /// Parses a list, starting at its opening bracket. A comma may follow the last item.
    fn list(&mut self, depth: usize) -> Result<Data, SyntaxError> {
        self.cursor.advance();
        let mut items = Vec::new();
        loop {
            self.skip_blanks()?;
            if self.cursor.eat("]") {
                return Ok(Data::List(items));
            }
            if self.cursor.peek().is_some() {
                items.push(self.value(depth + 1)?);
                self.skip_blanks()?;
                if self.cursor.eat(",") || self.cursor.peek() == Some(']') {
                    continue;
                }
            }
            return Err(self.cursor.error(format!(
                "error parsing list, expected comma or list end, got: {}",
                self.describe_next()
            )));
        }
    }

    fn check_depth(&self, depth: usize) -> Result<(), SyntaxError> {
        if depth > DEPTH_MAX {
            return Err(self.cursor.error(format!("nested deeper than {DEPTH_MAX}")));
        }
        Ok(())
    }

    /// Describes the next character for an error message.
    fn describe_next(&self) -> String {
        self.cursor
            .peek()
            .map_or("EOF".to_owned(), |c| c.escape_debug().collect())
    }

    fn word(&mut self) -> String {
        self.cursor.take_while(is_word_part).to_owned()
    }

    /// Parses a quoted string. Inside `${...}`, backslashes and quotes have no special meaning.
    fn string(&mut self) -> Result<String, SyntaxError> {
        self.cursor.advance();
        let mut text = String::new();
        loop {
            if self.cursor.eat("${") {
                text.push_str("${");
                self.copy_interpolation(&mut text)?;
                continue;
            }
            match self.cursor.peek() {
                Some('"') => {
                    self.cursor.advance();
                    return Ok(text);
                }
                Some('\\') => {
                    self.cursor.advance();
                    text.push(self.escape()?);
                }
                None | Some('\n') => return Err(self.cursor.error("literal not terminated")),
                Some(c) => {
                    self.cursor.advance();
                    text.push(c);
                }
            }
        }
    }

    /// Copies what follows a `${` to `text`, up to and including the matching closing brace.
    fn copy_interpolation(&mut self, text: &mut String) -> Result<(), SyntaxError> {
        let mut open_braces = 1usize;
        while open_braces > 0 {
            let Some(c) = self.cursor.peek() else {
                return Err(self.cursor.error("literal not terminated"));
            };
            match c {
                '{' => open_braces += 1,
                '}' => open_braces -= 1,
                _ => {}
            }
            self.cursor.advance();
            text.push(c);
        }
        Ok(())
    }

    /// Parses what follows a backslash, such as `n`, `101`, `x41` or `u0041`.
    fn escape(&mut self) -> Result<char, SyntaxError> {
        let illegal = self.cursor.error("illegal char escape");
        if let Some('0'..='7') = self.cursor.peek() {
            return self.numeric_escape(OCTAL, 3).ok_or(illegal);
        }
        let character = match self.cursor.advance() {
            Some('x') => self.numeric_escape(HEXADECIMAL, 2),
            Some('u') => self.numeric_escape(HEXADECIMAL, 4),
            Some('U') => self.numeric_escape(HEXADECIMAL, 8),
            other => other.and_then(unescape).map(char::from),
        };
        character.ok_or(illegal)
    }

    /// Reads exactly `digits` digits, and returns the character with that code.
    fn numeric_escape(&mut self, radix: u32, digits: usize) -> Option<char> {
        let mut code = 0u32;
        for _ in 0..digits {
            let digit = self.cursor.peek()?.to_digit(radix)?;
            code = code.checked_mul(radix)?.checked_add(digit)?;
            self.cursor.advance();
        }
        char::from_u32(code)
    }

    /// `<<EOF` keeps its lines as they are, `<<-EOF` drops the indentation they share.
    fn heredoc(&mut self) -> Result<String, SyntaxError> {
        if !self.cursor.eat("<<") {
            return Err(self.cursor.error("heredoc expected second '<'"));
        }
        let removes_indentation = self.cursor.eat("-");
        let anchor = self.word();
        self.cursor.eat("\r");
        if anchor.is_empty() || !self.cursor.eat("\n") {
            return Err(self.cursor.error("invalid characters in heredoc anchor"));
        }
        let mut lines: Vec<&str> = Vec::new();
        loop {
            let line = self.cursor.take_while(|c| c != '\n');
            if line.trim() == anchor {
                // Leave the newline after the heredoc's closing line unconsumed, because it
                // separates this attribute from the next.
                let removed_bytes = if removes_indentation {
                    shared_indentation(&lines, line)
                } else {
                    0
                };
                return Ok(join_unindented(&lines, removed_bytes));
            }
            lines.push(line);
            if !self.cursor.eat("\n") {
                return Err(self.cursor.error("heredoc not terminated"));
            }
        }
    }

    /// Parses a hexadecimal (`0x1f`), octal (`017`) or decimal number.
    fn number(&mut self) -> Result<Data, SyntaxError> {
        let position = self.cursor.position();
        let mut text = self
            .cursor
            .take_while(|c| is_word_part(c) || c == '+')
            .to_owned();
        let unsigned = text.strip_prefix('-').unwrap_or(&text).to_ascii_lowercase();
        let sign = if text.starts_with('-') { "-" } else { "" };
        let is_integer = unsigned.bytes().all(|byte| byte.is_ascii_digit());
        let is_octal = unsigned.starts_with('0') && unsigned.len() > 1 && is_integer;
        let number = match unsigned.strip_prefix("0x") {
            Some(hex) if hex.starts_with(|c: char| c.is_ascii_hexdigit()) => {
                integer(sign, hex, HEXADECIMAL)
            }
            Some(_) => None,
            None if is_octal => integer(sign, &unsigned, OCTAL),
            None if unsigned.starts_with(|c: char| c.is_ascii_digit()) => {
                text.make_ascii_lowercase();
                decimal(&text, is_integer)
            }
            None => None,
        };
        number.ok_or_else(|| SyntaxError {
            position,
            message: format!("illegal number {:?}", shortened(text, SHOWN_CHARS_MAX)),
            shows_value: true,
        })
    }

    /// Skips whitespace and comments.
    fn skip_blanks(&mut self) -> Result<(), SyntaxError> {
        loop {
            self.cursor.take_while(char::is_whitespace);
            if self.cursor.rest().starts_with('#') || self.cursor.rest().starts_with("//") {
                self.cursor.take_while(|c| c != '\n' && c != '\r');
            } else if self.cursor.rest().starts_with("/*") {
                let start = self.cursor.position();
                self.cursor.eat("/*");
                while !self.cursor.eat("*/") {
                    self.cursor
                        .advance()
                        .ok_or_else(|| start.error("comment not terminated"))?;
                }
            } else {
                return Ok(());
            }
        }
    }
}

fn integer(sign: &str, digits: &str, radix: u32) -> Option<Data> {
    i64::from_str_radix(&format!("{sign}{digits}"), radix)
        .ok()
        .map(Data::Int)
}

/// Parses a decimal number. It is a float unless it has only digits and fits in an `i64`.
fn decimal(text: &str, has_only_digits: bool) -> Option<Data> {
    if has_only_digits && let Ok(integer) = text.parse() {
        return Some(Data::Int(integer));
    }
    text.parse()
        .ok()
        .filter(|number: &f64| number.is_finite())
        .map(Data::Float)
}

/// Turns the labels of a block into nested objects: `a "b" { .. }` becomes `a { b { .. } }`.
fn nest(mut keys: Vec<(String, Position)>, mut value: Value) -> Member {
    while keys.len() > 1
        && let Some((key, position)) = keys.pop()
    {
        let data = Data::Object(vec![Member {
            key,
            position,
            value,
        }]);
        value = Value { position, data };
    }
    let (key, position) = keys.pop().unwrap_or((String::new(), value.position));
    Member {
        key,
        position,
        value,
    }
}

/// Joins the lines of a heredoc, each without its first `removed_bytes` bytes.
fn join_unindented(lines: &[&str], removed_bytes: usize) -> String {
    let unindent = |line: &&str| format!("{}\n", line.get(removed_bytes..).unwrap_or(""));
    lines.iter().map(unindent).collect()
}

/// Returns the smallest indentation, in bytes, among a heredoc's lines and its closing line. A
/// blank line counts with its whole length, so an empty one makes the result 0.
fn shared_indentation(lines: &[&str], closing: &str) -> usize {
    let mut shared = indentation(closing);
    for line in lines {
        let width = if line.trim().is_empty() {
            line.len()
        } else {
            indentation(line)
        };
        shared = shared.min(width);
    }
    shared
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches([' ', '\t']).len()
}

fn is_word_start(c: char) -> bool {
    c.is_alphabetic() || c == '_'
}

fn is_word_part(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.')
}

fn unknown_token(position: Position, token: String) -> SyntaxError {
    let token = shortened(token, SHOWN_CHARS_MAX);
    position.error(format!("Unknown token: {position} {token}"))
}

#[cfg(test)]
mod tests;
