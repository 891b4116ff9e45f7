//! Parses a file of Java properties.
//!
//! Source: the documentation of `java.util.Properties.load`, Java 21.

use std::collections::BTreeMap;
use std::str::Chars;

use super::FormatError;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Returns the properties by name. If a name is repeated, its last value wins.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, String>, FormatError> {
    let mut properties = BTreeMap::new();
    let mut lines = (1..).zip(text.split('\n').map(|line| line.trim_start_matches(BLANKS)));
    while let Some((number, first)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        // A line that ends with a backslash is joined with the next one, without the backslash.
        let mut line = first.to_owned();
        let mut last_part = first;
        while is_continued(last_part) {
            line.pop();
            last_part = lines.next().map_or("", |(_, next)| next);
            line.push_str(last_part);
        }
        let (name, value) = split_property(&line);
        let invalid_escape = || FormatError::UnicodeEscape { line: number };
        let name = unescape(name).ok_or_else(invalid_escape)?;
        let value = unescape(value).ok_or_else(invalid_escape)?;
        properties.insert(name, value);
    }
    Ok(properties)
}

/// Splits a line into a name and a value, which are separated by `=`, `:` or blanks.
fn split_property(line: &str) -> (&str, &str) {
    let (name, rest) = line.split_at(name_bytes(line));
    let rest = rest.trim_start_matches(BLANKS);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (name, value.trim_start_matches(BLANKS))
}

/// Returns true if a line ends with a backslash that is not itself escaped.
fn is_continued(line: &str) -> bool {
    let backslashes = line
        .chars()
        .rev()
        .take_while(|character| *character == '\\')
        .count();
    backslashes % 2 == 1
}

/// Returns the length of the name at the start of a line. It ends at the first unescaped separator.
fn name_bytes(line: &str) -> usize {
    let mut is_escaped = false;
    for (at, character) in line.char_indices() {
        if is_escaped {
            is_escaped = false;
        } else if character == '\\' {
            is_escaped = true;
        } else if matches!(character, '=' | ':') || BLANKS.contains(&character) {
            return at;
        }
    }
    line.len()
}

/// Returns true if the file has properties on both sides of a document separator. Spring Boot
/// starts another document at `#---` or `!---`, unless that continues a comment.
///
/// Source: the Spring Boot 3 reference, "Working With Multi-Document Files".
pub(super) fn has_several_documents(text: &str) -> bool {
    let mut has_seen_property = false;
    let mut has_first_document_ended = false;
    let mut previous_first_char = None;
    for line in text.split('\n') {
        let first_char = line.trim_start_matches(BLANKS).chars().next();
        // A line `#---` or `!---` separates two documents in the file. But if the line above begins
        // with the same `#` or `!`, it only continues that comment.
        let continues_comment = previous_first_char == first_char;
        let is_separator = matches!(line.trim_end(), "#---" | "!---") && !continues_comment;
        if is_separator && has_seen_property {
            has_first_document_ended = true;
        }
        let is_property = !matches!(first_char, None | Some('#' | '!'));
        if is_property && has_first_document_ended {
            return true;
        }
        has_seen_property |= is_property;
        previous_first_char = first_char;
    }
    false
}

/// Resolves backslash escapes. Returns `None` if `\u` is not followed by four hexadecimal digits.
fn unescape(text: &str) -> Option<String> {
    // The text is collected as UTF-16, because two `\u` escapes may form one character.
    let mut units = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let escaped = if character == '\\' {
            characters.next()
        } else {
            None
        };
        let unescaped = match escaped {
            Some('u') => {
                units.push(read_hex_unit(&mut characters)?);
                continue;
            }
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            Some(other) => other,
            None => character,
        };
        units.extend_from_slice(unescaped.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

/// Reads the four hexadecimal digits of a UTF-16 code unit.
fn read_hex_unit(characters: &mut Chars<'_>) -> Option<u16> {
    let mut digits = String::new();
    for _ in 0..4 {
        digits.push(characters.next().filter(char::is_ascii_hexdigit)?);
    }
    u16::from_str_radix(&digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn escape(text: &str) -> String {
        let escaped = |character: char| match character {
            ' ' | '=' | ':' | '\\' | '#' | '!' => format!("\\{character}"),
            '!'..='~' => character.to_string(),
            _ => character
                .encode_utf16(&mut [0; 2])
                .iter()
                .map(|unit| format!("\\u{unit:04x}"))
                .collect(),
        };
        text.chars().map(escaped).collect()
    }

    proptest! {
        #[test]
        fn what_is_escaped_is_read_back(
            all in prop::collection::btree_map(".{1,8}", ".{0,8}", 0..4),
            between in "( |=|:| = |\t: )",
            noise in "[a\\\\u0 =:\n#]{0,20}",
        ) {
            let lines = all.iter()
                .map(|(name, value)| escape(name) + &between + &escape(value) + "\n");
            prop_assert_eq!(parse(&lines.collect::<String>()), Ok(all));
            let _ = parse(&noise);
        }
    }
}
