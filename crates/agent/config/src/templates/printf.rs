//! `print` and `printf` as in Go's `fmt` package, where a mismatched verb is reported in the output
//! itself. Only the verbs for strings, numbers, booleans and addresses are supported.

use super::error::EvaluationError;
use super::lexer::split_while;
use super::value::Value;

/// Concatenates the values, with a space between two neighbours if neither of them is a string.
pub fn print(values: &[Value]) -> String {
    let mut text = String::new();
    let mut was_text = true;
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        if !was_text && !is_text {
            text.push(' ');
        }
        text.push_str(&value.to_string());
        was_text = is_text;
    }
    text
}

/// The formatting options between a `%` and its verb.
struct Directive<'a> {
    /// The flag characters, out of `+`, `-`, `#`, space and `0`.
    flags: &'a str,
    width: usize,
    precision: usize,
}

/// The largest width or precision that a directive may ask for.
const WIDTH_MAX: usize = 1_000;

/// # Errors
/// If the width or precision of a directive exceeds `WIDTH_MAX`.
pub fn printf(format: &str, values: &[Value]) -> Result<String, EvaluationError> {
    let mut text = String::new();
    let mut rest = format;
    let mut values = values.iter();
    while let Some((before, directive)) = rest.split_once('%') {
        text.push_str(before);
        let parsed;
        (parsed, rest) = parse(directive)?;
        let mut characters = rest.chars();
        let verb = characters.next();
        rest = characters.as_str();
        match verb {
            None => text.push_str("%!(NOVERB)"),
            Some('%') => text.push('%'),
            Some(verb) => match values.next() {
                Some(value) => text.push_str(&parsed.apply(verb, value)),
                None => text.push_str(&format!("%!{verb}(MISSING)")),
            },
        }
    }
    text.push_str(rest);
    let extra: Vec<String> = values
        .map(|value| format!("{}={value}", value.type_name()))
        .collect();
    if !extra.is_empty() {
        text.push_str(&format!("%!(EXTRA {})", extra.join(", ")));
    }
    Ok(text)
}

/// Parses the flags, width and precision after a `%`. The returned text starts at the verb.
fn parse(text: &str) -> Result<(Directive<'_>, &str), EvaluationError> {
    let (flags, rest) = split_while(text, |flag| "+-# 0".contains(flag));
    let (width, rest) = leading_number(rest)?;
    let (precision, rest) = rest
        .strip_prefix('.')
        .map_or(Ok((usize::MAX, rest)), leading_number)?;
    Ok((
        Directive {
            flags,
            width,
            precision,
        },
        rest,
    ))
}

fn leading_number(text: &str) -> Result<(usize, &str), EvaluationError> {
    let (digits, rest) = split_while(text, |character| character.is_ascii_digit());
    if digits.is_empty() {
        return Ok((0, rest));
    }
    let number = digits.parse().ok().filter(|number| *number <= WIDTH_MAX);
    let number = number.ok_or_else(|| EvaluationError::TooWide {
        digits: digits.to_owned(),
        width_max: WIDTH_MAX,
    })?;
    Ok((number, rest))
}

impl Directive<'_> {
    fn apply(&self, verb: char, value: &Value) -> String {
        let has = |flag: char| self.flags.contains(flag);
        let sign = if matches!(value, Value::Integer(..0)) {
            "-"
        } else {
            ""
        };
        let shown = match (verb, value) {
            ('T', value) => value.type_name().to_owned(),
            ('d' | 'v', Value::Integer(_)) | ('t', Value::Bool(_)) => value.to_string(),
            ('x', Value::Integer(number)) => {
                format!("{sign}{:x}", number.unsigned_abs())
            }
            ('X', Value::Integer(number)) => {
                format!("{sign}{:X}", number.unsigned_abs())
            }
            ('o', Value::Integer(number)) => {
                format!("{sign}{:o}", number.unsigned_abs())
            }
            ('b', Value::Integer(number)) => {
                format!("{sign}{:b}", number.unsigned_abs())
            }
            ('x', Value::Text(text)) => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
            ('X', Value::Text(text)) => text.bytes().map(|byte| format!("{byte:02X}")).collect(),
            ('q', Value::Text(text)) => format!("{text:?}"),
            ('s', Value::Text(_) | Value::Address(_) | Value::Addresses(_)) | ('v', _) => {
                let text = value.to_string();
                text.chars().take(self.precision).collect()
            }
            (verb, value) => return format!("%!{verb}({}={value})", value.type_name()),
        };
        let is_number = matches!(value, Value::Integer(_)) && verb != 'T';
        let is_non_negative = is_number && !shown.starts_with('-');
        let shown = if is_non_negative && has('+') {
            format!("+{shown}")
        } else if is_non_negative && has(' ') {
            format!(" {shown}")
        } else {
            shown
        };

        let missing = self.width.saturating_sub(shown.chars().count());
        if has('-') {
            return shown + &" ".repeat(missing);
        }
        if has('0') && is_number {
            let (sign, digits) = match shown.strip_prefix(['-', '+', ' ']) {
                Some(digits) => (shown.strip_suffix(digits).unwrap_or_default(), digits),
                None => ("", shown.as_str()),
            };
            return format!("{sign}{}{digits}", "0".repeat(missing));
        }
        " ".repeat(missing) + &shown
    }
}
