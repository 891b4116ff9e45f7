//! Splits a template into text and actions, and an action into tokens. The syntax is that of Go's
//! text/template.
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
    let mut trims_start = false;
    loop {
        let (text, action) = match rest.split_once("{{") {
            Some((text, action)) => (text, Some(action)),
            None => (rest, None),
        };
        let mut text = if trims_start { text.trim_start() } else { text };
        let trimmed = action.and_then(|action| action.strip_prefix('-'));
        let trimmed = trimmed.filter(|after| after.starts_with(char::is_whitespace));
        if trimmed.is_some() {
            text = text.trim_end();
        }
        if !text.is_empty() {
            pieces.push(Piece::Text(text.to_owned()));
        }
        let Some(action) = trimmed.or(action) else {
            return Ok(pieces);
        };
        let (action, is_comment) = without_comment(action)?;
        let tokens;
        (tokens, rest, trims_start) = tokens_of(action)?;
        match (tokens.is_empty(), is_comment) {
            (true, true) => {}
            (true, false) => return Err(SyntaxError::EmptyAction),
            (false, true) => return Err(SyntaxError::TokenAfterComment),
            (false, false) => pieces.push(Piece::Action(tokens)),
        }
    }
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

/// Returns the tokens of an action, the text after it, and whether it ends with the trim marker
/// `-}}`.
fn tokens_of(action: &str) -> Result<(Vec<Token>, &str, bool), SyntaxError> {
    let mut tokens = Vec::new();
    let mut rest = action;
    loop {
        let next = rest.trim_start();
        let follows_space = next.len() < rest.len();
        if let Some(after) = next.strip_prefix("}}") {
            return Ok((tokens, after, false));
        }
        if follows_space && let Some(after) = next.strip_prefix("-}}") {
            return Ok((tokens, after, true));
        }
        let kind;
        (kind, rest) = token(next)?;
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

    let mut after = text.chars();
    let first = after.next().ok_or(SyntaxError::UnclosedAction)?;
    let after = after.as_str();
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

pub fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text
        .find(|character| !belongs(character))
        .unwrap_or(text.len());
    text.split_at_checked(end).unwrap_or((text, ""))
}

/// A whole number, as Go writes it: `12`, `-3`, `0x1f`, `0o17`, `017`, `0b11`, `1_000`.
fn number(text: &str) -> Result<(TokenKind, &str), SyntaxError> {
    let (digits, after) = split_while(text, |character| {
        is_word_character(character) || "+-.".contains(character)
    });
    let unsigned = digits.strip_prefix(['+', '-']).unwrap_or(digits);
    let unsigned = unsigned.replace('_', "").to_lowercase();
    let bases = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let based = bases.iter().find_map(|(prefix, base)| {
        let digits = unsigned
            .strip_prefix(prefix)
            .filter(|digits| !digits.is_empty())?;
        Some((digits, *base))
    });
    let (unsigned, base) = based.unwrap_or((&unsigned, 10));
    let sign = if digits.starts_with('-') { "-" } else { "+" };
    let number = i64::from_str_radix(&format!("{sign}{unsigned}"), base);
    let number = number.map_err(|_| SyntaxError::InvalidNumber(digits.to_owned()))?;
    Ok((TokenKind::Literal(Value::Integer(number)), after))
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
            Some('\\') => escaped(&mut rest, &mut bytes)?,
            Some(other) => bytes.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    let text = String::from_utf8(bytes).map_err(|_| SyntaxError::NotUtf8)?;
    Ok((text, rest.as_str()))
}

/// Appends the bytes that an escape sequence stands for. The backslash has already been consumed.
fn escaped(rest: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Result<(), SyntaxError> {
    let kind = rest.next().unwrap_or(' ');
    let (length, base) = match kind {
        'x' => (2, 16),
        'u' => (4, 16),
        'U' => (8, 16),
        '0'..='7' => (2, 8),
        _ => (0, 0),
    };
    let unknown = || SyntaxError::UnknownEscape(kind);
    if length == 0 {
        bytes.push(if kind == '\'' {
            b'\''
        } else {
            unescape(kind).ok_or_else(unknown)?
        });
        return Ok(());
    }
    let mut digits: String = rest.by_ref().take(length).collect();
    if base == 8 {
        digits.insert(0, kind);
    }
    let code = u32::from_str_radix(&digits, base).map_err(|_| unknown())?;
    if matches!(kind, 'u' | 'U') {
        let character = char::from_u32(code).ok_or_else(unknown)?;
        bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    } else {
        bytes.push(u8::try_from(code).map_err(|_| unknown())?);
    }
    Ok(())
}
