//! Parses a file of Java properties.
//!
//! Source: the documentation of `java.util.Properties.load`, Java 21.

use std::collections::BTreeMap;

use super::FormatError;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Of a repeated name, the last one counts.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, String>, FormatError> {
    let mut all = BTreeMap::new();
    let mut lines = (1..).zip(text.split('\n').map(|line| line.trim_start_matches(BLANKS)));
    while let Some((number, first)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = first.to_owned();
        let mut last = first;
        while last.chars().rev().take_while(|sign| *sign == '\\').count() % 2 == 1 {
            line.pop();
            last = lines.next().map_or("", |(_, next)| next);
            line.push_str(last);
        }
        let mut is_escaped = false;
        let ends_name = |sign: char| {
            let was_escaped = is_escaped;
            is_escaped = !was_escaped && sign == '\\';
            !was_escaped && (sign == '=' || sign == ':' || BLANKS.contains(&sign))
        };
        let (name, rest) = line.split_at(line.find(ends_name).unwrap_or(line.len()));
        let rest = rest.trim_start_matches(BLANKS);
        let value = rest
            .strip_prefix(['=', ':'])
            .unwrap_or(rest)
            .trim_start_matches(BLANKS);
        let (name, value) = (unescape(name).zip(unescape(value)))
            .ok_or(FormatError::UnicodeEscape { line: number })?;
        all.insert(name, value);
    }
    Ok(all)
}

/// Spring Boot starts another document at `#---` or `!---`, unless that continues a comment.
///
/// Source: the Spring Boot 3 reference, "Working With Multi-Document Files".
pub(super) fn has_several_documents(text: &str) -> bool {
    let mut has_value = false;
    let mut has_ended = false;
    let mut previous = None;
    text.split('\n').any(|line| {
        let first = line.trim_start_matches(BLANKS).chars().next();
        has_ended |= has_value && matches!(line.trim_end(), "#---" | "!---") && previous != first;
        previous = first;
        let is_value = !matches!(first, None | Some('#' | '!'));
        has_value |= is_value;
        has_ended && is_value
    })
}

fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut signs = text.chars();
    while let Some(sign) = signs.next() {
        let sign = match (sign, if sign == '\\' { signs.next() } else { None }) {
            (_, Some('u')) => {
                let digits = (0..4).map(|_| signs.next().filter(char::is_ascii_hexdigit));
                units.push(u16::from_str_radix(&digits.collect::<Option<String>>()?, 16).ok()?);
                continue;
            }
            (_, Some('t')) => '\t',
            (_, Some('n')) => '\n',
            (_, Some('r')) => '\r',
            (_, Some('f')) => '\x0c',
            (sign, escaped) => escaped.unwrap_or(sign),
        };
        units.extend_from_slice(sign.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn escape(text: &str) -> String {
        let escaped = |sign: char| match sign {
            ' ' | '=' | ':' | '\\' | '#' | '!' => format!("\\{sign}"),
            '!'..='~' => sign.to_string(),
            _ => sign
                .encode_utf16(&mut [0; 2])
                .iter()
                .map(|it| format!("\\u{it:04x}"))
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
            let lines = all.iter().map(|(name, it)| escape(name) + &between + &escape(it) + "\n");
            prop_assert_eq!(parse(&lines.collect::<String>()), Ok(all));
            let _ = parse(&noise);
        }
    }
}
