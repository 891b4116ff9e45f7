//! Parses a file of Java properties.
//!
//! Source: the documentation of `java.util.Properties.load`, Java 21.

use std::collections::BTreeMap;

use super::FormatError;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Returns the properties by name. If a name is repeated, its last value wins.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, String>, FormatError> {
    let mut all = BTreeMap::new();
    let mut lines = (1..).zip(text.split('\n').map(|line| line.trim_start_matches(BLANKS)));
    while let Some((number, first)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = first.to_owned();
        let mut last = first;
        while is_continued(last) {
            line.pop();
            last = lines.next().map_or("", |(_, next)| next);
            line.push_str(last);
        }
        let (name, rest) = line.split_at(name_bytes(&line));
        let rest = rest.trim_start_matches(BLANKS);
        let value = rest
            .strip_prefix(['=', ':'])
            .unwrap_or(rest)
            .trim_start_matches(BLANKS);
        let invalid_escape = || FormatError::UnicodeEscape { line: number };
        let name = unescape(name).ok_or_else(invalid_escape)?;
        let value = unescape(value).ok_or_else(invalid_escape)?;
        all.insert(name, value);
    }
    Ok(all)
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

/// Spring Boot starts another document at `#---` or `!---`, unless that continues a comment.
///
/// Source: the Spring Boot 3 reference, "Working With Multi-Document Files".
pub(super) fn has_several_documents(text: &str) -> bool {
    let mut has_value = false;
    let mut has_ended = false;
    let mut previous = None;
    for line in text.split('\n') {
        let first = line.trim_start_matches(BLANKS).chars().next();
        let is_separator = matches!(line.trim_end(), "#---" | "!---") && previous != first;
        if is_separator && has_value {
            has_ended = true;
        }
        let is_value = !matches!(first, None | Some('#' | '!'));
        if is_value && has_ended {
            return true;
        }
        has_value |= is_value;
        previous = first;
    }
    false
}

/// Resolves backslash escapes. Returns `None` if `\u` is not followed by four hexadecimal digits.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let escaped = if character == '\\' {
            characters.next()
        } else {
            None
        };
        let character = match escaped {
            Some('u') => {
                let digits = (0..4).map(|_| characters.next().filter(char::is_ascii_hexdigit));
                let digits: String = digits.collect::<Option<_>>()?;
                units.push(u16::from_str_radix(&digits, 16).ok()?);
                continue;
            }
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            Some(other) => other,
            None => character,
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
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
