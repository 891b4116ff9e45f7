//! Splits a template into text and actions, and an action into tokens. The syntax is that of Go's
//! text/template: an *action* is the part between `{{` and `}}`. The markers `{{- ` and ` -}}` also
//! trim the white space before and after the action.
//!
//! Source: Go 1.22 documentation, package text/template.

use super::error::SyntaxError;
use super::value::Value;
use crate::value::unescape;

/// A part of a template.
#[derive(Debug, PartialEq)]
pub enum Piece {
    Text(String),
    /// The tokens between `{{` and `}}`.
    Action(Vec<Token>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Token {
    pub kind: TokenKind,
    /// Whether white space precedes the token: `a.Name` is one operand, but `a .Name` is two.
    pub follows_space: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TokenKind {
    /// A keyword or the name of a function.
    Word(String),
    /// A field access such as `.Name`. The string does not include the dot.
    Field(String),
    /// A variable such as `$name`, or `$` alone. The string includes the dollar sign.
    Variable(String),
    Literal(Value),
    /// A dot alone, or one of [`SIGNS`].
    Sign(&'static str),
}

const SIGNS: [&str; 6] = ["(", ")", "|", ",", ":=", "="];

/// Splits a template into text and actions. Comments are dropped, and so is the white space that
/// the markers `{{-` and `-}}` trim.
///
/// # Errors
/// If an action is not closed, or contains an invalid character or number.
pub fn split(template: &str) -> Result<Vec<Piece>, SyntaxError> {
    let mut pieces = Vec::new();
    let mut rest = template;
    loop {
        let Some((text, after_braces)) = rest.split_once("{{") else {
            push_text(&mut pieces, rest);
            return Ok(pieces);
        };
        let (text, action) = match strip_trim_marker(after_braces) {
            Some(action) => (text.trim_end(), action),
            None => (text, after_braces),
        };
        push_text(&mut pieces, text);

        let (action, is_comment) = without_comment(action)?;
        let (tokens, after_action) = tokens_of(action)?;
        if is_comment && !tokens.is_empty() {
            return Err(SyntaxError::TokenAfterComment);
        }
        if !is_comment {
            if tokens.is_empty() {
                return Err(SyntaxError::EmptyAction);
            }
            pieces.push(Piece::Action(tokens));
        }
        rest = after_action;
    }
}

fn push_text(pieces: &mut Vec<Piece>, text: &str) {
    if !text.is_empty() {
        pieces.push(Piece::Text(text.to_owned()));
    }
}

/// Removes the `-` of `{{- ` from the start of an action. Returns `None` if there is no such
/// marker. Without white space after it, a `-` is the sign of a number.
fn strip_trim_marker(action: &str) -> Option<&str> {
    action
        .strip_prefix('-')
        .filter(|after| after.starts_with(char::is_whitespace))
}

/// Skips the comment at the start of an action. Returns the rest, and whether there was a comment.
fn without_comment(action: &str) -> Result<(&str, bool), SyntaxError> {
    let Some(comment) = action.trim_start().strip_prefix("/*") else {
        return Ok((action, false));
    };
    let (_, after) = comment
        .split_once("*/")
        .ok_or(SyntaxError::UnclosedComment)?;
    Ok((after, true))
}

/// Returns the tokens of an action, and the text after it. If the action ends with `-}}`, the white
/// space at the start of that text is removed.
fn tokens_of(action: &str) -> Result<(Vec<Token>, &str), SyntaxError> {
    let mut tokens = Vec::new();
    let mut rest = action;
    loop {
        let next = rest.trim_start();
        let follows_space = next.len() < rest.len();
        if let Some(after) = next.strip_prefix("}}") {
            return Ok((tokens, after));
        }
        if follows_space && let Some(after) = next.strip_prefix("-}}") {
            return Ok((tokens, after.trim_start()));
        }
        let (kind, after_token) = token(next)?;
        rest = after_token;
        tokens.push(Token {
            kind,
            follows_space,
        });
    }
}

/// The first token of a string, and the text after it.
fn token(text: &str) -> Result<(TokenKind, &str), SyntaxError> {
    for sign in SIGNS {
        if let Some(after) = text.strip_prefix(sign) {
            return Ok((TokenKind::Sign(sign), after));
        }
    }

    let mut characters = text.chars();
    let first = characters.next().ok_or(SyntaxError::UnclosedAction)?;
    let after = characters.as_str();
    Ok(match first {
        '"' => quoted(after)?,
        '`' => {
            let (raw, after) = after.split_once('`').ok_or(SyntaxError::UnclosedBacktick)?;
            (TokenKind::Literal(Value::Text(raw.to_owned())), after)
        }
        '$' => {
            let (name, after) = split_while(after, is_word_character);
            (TokenKind::Variable(format!("${name}")), after)
        }
        '.' => match split_while(after, is_word_character) {
            ("", after) => (TokenKind::Sign("."), after),
            (name, after) => (TokenKind::Field(name.to_owned()), after),
        },
        '+' | '-' | '0'..='9' => number(text)?,
        first if is_word_character(first) => {
            let (word, after) = split_while(text, is_word_character);
            let kind = match word {
                "true" | "false" => TokenKind::Literal(Value::Bool(word == "true")),
                "nil" => TokenKind::Literal(Value::Nil),
                word => TokenKind::Word(word.to_owned()),
            };
            (kind, after)
        }
        '\'' => return Err(SyntaxError::SingleQuote),
        other => return Err(SyntaxError::UnexpectedCharacter(other)),
    })
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Splits `text` before the first character for which `belongs` is false.
pub fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text
        .find(|character| !belongs(character))
        .unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

/// A whole number, as Go writes it: `12`, `-3`, `0x1f`, `0o17`, `017`, `0b11`, `1_000`.
fn number(text: &str) -> Result<(TokenKind, &str), SyntaxError> {
    let (literal, after) = split_while(text, |character| {
        is_word_character(character) || "+-.".contains(character)
    });
    let sign = if literal.starts_with('-') { "-" } else { "+" };
    let unsigned = literal.strip_prefix(['+', '-']).unwrap_or(literal);
    let unsigned = unsigned.replace('_', "").to_lowercase();
    let (digits, base) = split_base(&unsigned);
    let number = i64::from_str_radix(&format!("{sign}{digits}"), base)
        .map_err(|_| SyntaxError::InvalidNumber(literal.to_owned()))?;
    Ok((TokenKind::Literal(Value::Integer(number)), after))
}

/// Removes a prefix such as `0x` from a number. Returns the remaining digits and their base.
fn split_base(number: &str) -> (&str, u32) {
    for (prefix, base) in [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)] {
        if let Some(digits) = number.strip_prefix(prefix)
            && !digits.is_empty()
        {
            return (digits, base);
        }
    }
    (number, 10)
}

/// Reads a string literal whose opening quote has been consumed. Also returns the text that follows
/// it.
fn quoted(text: &str) -> Result<(TokenKind, &str), SyntaxError> {
    let (text, rest) = go_string(text)?;
    Ok((TokenKind::Literal(Value::Text(text)), rest))
}

/// The value of a Go string whose opening quote has been read, and what follows its closing one.
pub(crate) fn go_string(text: &str) -> Result<(String, &str), SyntaxError> {
    let mut bytes = Vec::new();
    let mut rest = text.chars();
    loop {
        match rest.next() {
            None | Some('\n') => return Err(SyntaxError::UnclosedQuote),
            Some('"') => break,
            Some('\\') => push_escape(&mut rest, &mut bytes)?,
            Some(other) => push_utf8(&mut bytes, other),
        }
    }
    let text = String::from_utf8(bytes).map_err(|_| SyntaxError::NotUtf8)?;
    Ok((text, rest.as_str()))
}

/// Appends the bytes that an escape sequence stands for. The backslash has already been consumed.
fn push_escape(rest: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Result<(), SyntaxError> {
    // At the end of the text, a space stands in for the missing character.
    let kind = rest.next().unwrap_or(' ');
    let unknown = || SyntaxError::UnknownEscape(kind);
    let mut take_digits = |count: usize| -> String { rest.by_ref().take(count).collect() };
    match kind {
        'x' => {
            let byte = u8::from_str_radix(&take_digits(2), 16).map_err(|_| unknown())?;
            bytes.push(byte);
        }
        '0'..='7' => {
            // `kind` is itself the first of three octal digits.
            let mut digits = take_digits(2);
            digits.insert(0, kind);
            bytes.push(u8::from_str_radix(&digits, 8).map_err(|_| unknown())?);
        }
        'u' | 'U' => {
            let digit_count = if kind == 'u' { 4 } else { 8 };
            let code = u32::from_str_radix(&take_digits(digit_count), 16).map_err(|_| unknown())?;
            push_utf8(bytes, char::from_u32(code).ok_or_else(unknown)?);
        }
        '\'' => bytes.push(b'\''),
        _ => bytes.push(unescape(kind).ok_or_else(unknown)?),
    }
    Ok(())
}

fn push_utf8(bytes: &mut Vec<u8>, character: char) {
    bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
}
