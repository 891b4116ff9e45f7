//! `print` and `printf`, as Go's package fmt has them: a value that does not fit its verb shows so
//! in the text. Only what serves text, numbers and addresses is known.

use super::error::EvaluationError;
use super::lexer::split_while;
use super::value::Value;

/// The values in one text, with a space between two that are both no text.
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

/// What a `%` asks for.
struct Directive<'a> {
    /// `+-# 0`, each at most once.
    flags: &'a str,
    width: usize,
    precision: usize,
}

/// The widest field.
const WIDTH_MAX: usize = 1_000;

/// # Errors
/// A directive is wider than any that people write.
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
        match (
            verb,
            verb.filter(|verb| *verb != '%').and_then(|_| values.next()),
        ) {
            (None, _) => text.push_str("%!(NOVERB)"),
            (Some('%'), _) => text.push('%'),
            (Some(verb), None) => text.push_str(&format!("%!{verb}(MISSING)")),
            (Some(verb), Some(value)) => text.push_str(&parsed.apply(verb, value)),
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

/// The flags, width and precision before a verb, and the text from the verb on.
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
        let shown = match is_number && !shown.starts_with('-') {
            true if has('+') => format!("+{shown}"),
            true if has(' ') => format!(" {shown}"),
            _ => shown,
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
