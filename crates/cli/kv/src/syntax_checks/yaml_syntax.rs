//! Checks the syntax of YAML. Most programs use libyaml or a port of it, which accepts some files
//! that YAML 1.2 forbids. The parser allows the loose indentation in those. For other harmless
//! deviations, this module rewrites the text into a form with the same values.
//!
//! Each rewrite is called a *repair*, and parsing starts over after it. Some repairs *mask* a
//! character: they replace it with a placeholder, which is turned back after parsing.
//!
//! Invariant: a repair never changes line numbers, so errors point to the right line.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};

use granit_parser::{ErrorKind, Event, ScanError, StructureStyle, options};
use tribune_yaml::Parser;

/// Our parser rejects some YAML that libyaml accepts, so the text is rewritten at each such place:
/// a *repair*. A file of any size is allowed this many repairs. A longer file is allowed one per
/// line, as far as [`PARSED_BYTES_MAX`] permits.
const REPAIRS_MIN: usize = 256;
/// Limits the total bytes that are parsed for one YAML file. Where our parser rejects text that
/// libyaml accepts, we rewrite that text (a *repair*) and parse the whole file again. The first
/// `REPAIRS_MIN` repairs are allowed even beyond this limit.
const PARSED_BYTES_MAX: usize = 128 << 20;
/// The deepest nesting of maps and lists that the parser accepts. This bounds its memory use.
const NESTING_MAX: usize = 10_000;
/// The start of the last 256 Unicode code points, which are for private use. A character that the
/// parser rejects in a value is replaced by a placeholder from this range, and restored after
/// parsing.
const MASK_START: u32 = 0x10_ff00;

/// YAML that the parser reads without an error.
#[derive(Debug)]
pub(super) struct ValidYaml<'a> {
    text: Cow<'a, str>,
    /// The Unicode private-use characters that were put into `text` as placeholders for characters
    /// that the YAML parser rejects. `events` turns them back into the originals.
    placeholders: HashSet<char>,
}

impl ValidYaml<'_> {
    pub fn new(original: &str) -> Result<ValidYaml<'_>, ScanError> {
        let mut repairs_left = repairs_max(original);
        let mut text = Cow::Borrowed(original);
        while let Some(error) = parser(&text).find_map(Result::err) {
            if repairs_left == 0 {
                return Err(error);
            }
            text = Cow::Owned(repair(&text, &error).ok_or(error)?);
            repairs_left -= 1;
        }
        // The loop above may have replaced characters that the parser rejects with Unicode
        // private-use characters. Collect those placeholders, so that they can be turned back after
        // parsing.
        let placeholders = &private_characters(&text) - &private_characters(original);
        Ok(ValidYaml { text, placeholders })
    }

    pub fn events(&self) -> impl Iterator<Item = Event<'_>> {
        parser(&self.text).flatten().map(move |(mut event, _span)| {
            if let Event::Scalar { value, .. } = &mut event
                && !self.placeholders.is_empty()
            {
                *value = value
                    .chars()
                    .map(|character| self.restore(character))
                    .collect();
            }
            event
        })
    }

    /// Characters that the YAML parser rejects were replaced with placeholders before parsing.
    /// Returns the original if `character` is such a placeholder, and otherwise `character` itself.
    fn restore(&self, character: char) -> char {
        if self.placeholders.contains(&character) {
            unmask(character)
        } else {
            character
        }
    }
}

fn repairs_max(text: &str) -> usize {
    let parses_max = PARSED_BYTES_MAX / text.len().max(1);
    text.lines().count().min(parses_max).max(REPAIRS_MIN)
}

fn private_characters(text: &str) -> HashSet<char> {
    text.chars()
        .filter(|character| u32::from(*character) >= MASK_START)
        .collect()
}

fn parser(text: &str) -> Parser<'_> {
    let options = options! {
        // Accept a byte-order mark in the middle of the text, which appears when files are
        // concatenated.
        bom_inside_document_as_content: true,
        flow_nesting_limit: NESTING_MAX,
        block_nesting_limit: NESTING_MAX,
    };
    Parser::new(text, options)
}

/// Our parser rejects some YAML that libyaml accepts. If `error` is one of the known cases, returns
/// a rewritten text that avoids the error. Otherwise returns `None`.
fn repair(text: &str, error: &ScanError) -> Option<String> {
    let (before, after) = text.split_at_checked(error.marker().byte_offset()?)?;
    match error.kind() {
        // A comment has no space before it, as in `"a"#comment`. Insert one.
        ErrorKind::CommentNotSeparated => Some(format!("{before} {after}")),
        // An unquoted value starts with `-`, `>` or `|`, as in `[+, -]` or `[>=1.0]`. Replace that
        // character with a placeholder, which is changed back after parsing.
        ErrorKind::PlainScalarStartsWithDashFlowIndicator
        | ErrorKind::UnexpectedCharacter {
            character: '>' | '|',
            ..
        } => {
            let mut rest = after.chars();
            let masked = mask(rest.next()?);
            Some(format!("{before}{masked}{}", rest.as_str()))
        }
        // A control character, such as the escape that starts a terminal's colour code.
        ErrorKind::UnexpectedCharacter { character, .. }
            if character.is_control() && !"\t\n\r\u{85}".contains(*character) =>
        {
            Some(text.replace(*character, &mask(*character).to_string()))
        }
        // The `|` or `>` that starts a block scalar is on a line of its own, and is not indented
        // more than its key. Indent it by one more space.
        ErrorKind::SimpleKeyExpected if after.starts_with(['|', '>']) => {
            Some(format!("{before} {after}"))
        }
        // An alias is used as a key, as in `*name: 1`. YAML 1.2 reads the colon as part of the
        // alias's name, so insert a space before the colon.
        _ if after.starts_with('*') => {
            let name_end = after.find([':', ' ', '\t', '\r', '\n'])?;
            let (name, rest) = after.split_at(name_end);
            rest.starts_with(':')
                .then(|| format!("{before}{name} {rest}"))
        }
        // A value may be JSON that is indented with tabs, which the parser rejects. Get rid of the
        // tabs that indent lines inside brackets.
        ErrorKind::TabInBlockIndentation => {
            without_tabs_in_brackets(text).filter(|changed| changed != text)
        }
        _ => None,
    }
}

fn mask(character: char) -> char {
    char::from_u32(MASK_START + u32::from(character)).unwrap_or(character)
}

fn unmask(character: char) -> char {
    u32::from(character)
        .checked_sub(MASK_START)
        .and_then(char::from_u32)
        .unwrap_or(character)
}

/// Replaces the tabs that indent lines inside `[...]` or `{...}` with spaces, because indentation
/// has no meaning there. Returns `None` if `text` has no tabs, or if it is invalid YAML even
/// without them.
fn without_tabs_in_brackets(text: &str) -> Option<String> {
    if !text.contains('\t') {
        return None;
    }
    // We need the parser to tell us which lines are inside `[...]` or `{...}`, but it rejects
    // `text` because of the tabs. So parse a copy in which every tab is a space. That parse
    // cannot recurse further, because this function returns at once for a text without tabs.
    let without_any_tabs = text.replace('\t', " ");
    let in_brackets = lines_in_brackets(&ValidYaml::new(&without_any_tabs).ok()?);
    let mut changed = String::new();
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        if in_brackets.contains(&number) {
            let content = line.trim_start_matches([' ', '\t']);
            changed.push_str(&" ".repeat(line.len() - content.len()));
            changed.push_str(content);
        } else {
            changed.push_str(line);
        }
    }
    Some(changed)
}

/// The numbers of the lines that start within `[...]` or `{...}`.
fn lines_in_brackets(yaml: &ValidYaml<'_>) -> BTreeSet<usize> {
    let mut lines = BTreeSet::new();
    // The number of open brackets, and the line of the outermost one.
    let mut depth = 0_usize;
    let mut opening_line = 0;
    for (event, span) in parser(&yaml.text).flatten() {
        match event {
            Event::SequenceStart { style, .. } | Event::MappingStart { style, .. } => {
                if depth > 0 {
                    depth += 1;
                } else if style == StructureStyle::Flow {
                    depth = 1;
                    opening_line = span.start.line();
                }
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } if depth > 0 => {
                depth -= 1;
                if depth == 0 {
                    lines.extend(opening_line + 1..=span.start.line());
                }
            }
            _ => {}
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn scalars(text: &str) -> Result<Vec<String>, ScanError> {
        let yaml = ValidYaml::new(text)?;
        let values = yaml.events().filter_map(|event| match event {
            Event::Scalar { value, .. } => Some(value.into_owned()),
            _ => None,
        });
        Ok(values.collect())
    }

    #[test]
    fn a_repair_keeps_the_values() {
        for (text, expected) in [
            ("é: \"#b\"#c\nd: [e]#f", &["é", "#b", "d", "e"][..]),
            ("a: [+, -]", &["a", "+", "-"]),
            ("a: [>=1.0, b]", &["a", ">=1.0", "b"]),
            (
                "a: \x1b[1mb\x1b[0m\nc: '\x1b'",
                &["a", "\x1b[1mb\x1b[0m", "c", "\x1b"],
            ),
            ("a:\n|\n b\n", &["a", "b\n"]),
            ("a: b\x0cc\x0bd", &["a", "b\x0cc\x0bd"]),
            ("a: &k k\n*k: 1\nb:\n  *k: 2", &["a", "k", "1", "b", "2"]),
            ("a: ['\u{10ff41}', -]", &["a", "\u{10ff41}", "-"]),
            ("a:\n  b: [\n  c\n  ]", &["a", "b", "c"]),
            (
                "a:\n  b: {\n\t\"c\": \"d\te\"#f\n\t}",
                &["a", "b", "c", "d\te"],
            ),
            (
                "a: [\n\t'b'\n]\nc: |\n  d\n  \te\n",
                &["a", "b", "c", "d\n\te\n"],
            ),
            (
                "a: \"Hello !name, welcome\"\nb: !Ref c",
                &["a", "Hello !name, welcome", "b", "c"],
            ),
        ] {
            assert_eq!(scalars(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_mistake_keeps_its_line_after_a_repair() {
        for (text, line) in [
            ("a:\n  b: 'c'\n\td: e", 3),
            ("a: 'b'#c\nd: e: f", 2),
            ("a: *b", 1),
        ] {
            assert_eq!(
                ValidYaml::new(text).unwrap_err().marker().line(),
                line,
                "{text}"
            );
        }
    }

    #[test]
    fn the_number_of_repairs_is_limited() {
        assert!(ValidYaml::new(&format!("[{}]", "-,".repeat(REPAIRS_MIN + 1))).is_err());
        assert!(ValidYaml::new(&"- ''#\n".repeat(REPAIRS_MIN + 1)).is_ok());
    }

    proptest! {
        #[test]
        fn any_text_is_refused_or_has_balanced_events_on_the_same_lines(
            text in r#"([\[\]{},:?!&*|>%<'"\\#aé1 \n\t\u{85}-]|: |\n  |---){0,24}"#
        ) {
            let Ok(yaml) = ValidYaml::new(&text) else { return Ok(()) };
            prop_assert_eq!(yaml.text.lines().count(), text.lines().count());
            let depth_changes = yaml.events().map(|event| match event {
                Event::MappingStart { .. } | Event::SequenceStart { .. } => 1,
                Event::MappingEnd { .. } | Event::SequenceEnd { .. } => -1,
                _ => 0,
            });
            prop_assert_eq!(depth_changes.sum::<i32>(), 0);
        }
    }
}
