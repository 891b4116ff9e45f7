//! Regular expressions that clients supply, with a bound on the cost of matching them.
//!
//! The time of a match is proportional to the length of the string times the number of elements in
//! the expression. That product is taken from a [`Budget`] before the match, which limits the time
//! of every read.
//! Source: documentation of the regex crate 1, "Untrusted input".

use std::cell::Cell;

use regex::{RegexSet, RegexSetBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::error::FILTER_STEPS_MAX;
use super::{FILTER_DEPTH_MAX, FILTER_REGEX_BYTES_MAX, FilterError};

/// The maximum number of character classes in one regular expression. Parsing a class such as `\pL`
/// takes kilobytes of memory, and the regex crate checks the size of an expression only after
/// parsing it. So the classes are counted beforehand.
const CLASSES_MAX: usize = 8192;

/// The number of steps that one read may still spend on filtering.
///
/// The cost is counted rather than timed, so the same rows and filter always give the same answer.
#[derive(Debug)]
pub struct Budget {
    steps_left: Cell<u64>,
    is_exceeded: Cell<bool>,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget {
            steps_left: Cell::new(FILTER_STEPS_MAX),
            is_exceeded: Cell::new(false),
        }
    }
}

impl Budget {
    /// Takes steps out of the budget. Returns false if too few are left, in which case the caller
    /// must not evaluate anything more.
    pub fn spend(&self, steps: u64) -> bool {
        match self.steps_left.get().checked_sub(steps) {
            Some(left) => self.steps_left.set(left),
            None => {
                self.steps_left.set(0);
                self.is_exceeded.set(true);
            }
        }
        !self.is_exceeded()
    }

    /// Returns true if the query needed more filtering work than its limit allows. Some rows may
    /// then have been rejected unchecked, so the query's result is invalid.
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }
}

/// A compiled regular expression.
#[derive(Debug)]
pub struct Pattern {
    /// A `RegexSet` with a single expression. Unlike a `Regex`, a set captures nothing, so the
    /// memory of a match does not grow with the number of groups.
    regex: RegexSet,
    /// The number of characters and classes in the expression, with repetitions expanded.
    elements: u64,
}

impl Pattern {
    /// Compiles an expression.
    ///
    /// # Errors
    /// Fails if the expression is invalid, or too large when compiled.
    pub fn new(text: &str) -> Result<Pattern, FilterError> {
        let source = source_of(text)?;
        let regex = RegexSetBuilder::new([&source])
            .size_limit(FILTER_REGEX_BYTES_MAX)
            .dfa_size_limit(FILTER_REGEX_BYTES_MAX)
            .nest_limit(depth_max())
            .build()
            .map_err(|error| to_filter_error(text, &error))?;
        let parsed = ParserBuilder::new()
            .nest_limit(depth_max())
            .build()
            .parse(&source);
        let one_per_class = |_: &Class| 1;
        // `source` has just been compiled, so parsing should succeed. If it fails anyway,
        // `u64::MAX` elements make the pattern too expensive ever to run.
        let elements = parsed.map_or(u64::MAX, |parsed| count_elements(&parsed, one_per_class));
        Ok(Pattern { regex, elements })
    }

    /// Compiles an expression that must match a whole string.
    ///
    /// # Errors
    /// Fails if the expression is invalid, or too large when compiled.
    pub fn whole(text: &str) -> Result<Pattern, FilterError> {
        // The expression is checked on its own first. Otherwise, unbalanced parentheses such as in
        // `a)|(b` could close the surrounding group and escape the anchors.
        Pattern::new(text)?;
        Pattern::new(&format!("^(?:{text})$"))
    }

    /// Estimates the memory of a compiled expression without compiling it.
    pub fn estimate_bytes(text: &str) -> usize {
        const FIXED_BYTES: usize = 8 << 10;
        /// The estimated bytes for each state of the regex automaton, including the scratch space
        /// that is used while matching.
        const STATE_BYTES: u64 = 96;
        let states_of_class = |class: &Class| match class {
            Class::Unicode(class) => class.ranges().len() as u64,
            Class::Bytes(_) => 1,
        };
        let parsed = source_of(text)
            .ok()
            .and_then(|source| regex_syntax::parse(&source).ok());
        let states = parsed.map_or(0, |parsed| count_elements(&parsed, states_of_class));
        let bytes = usize::try_from(states.saturating_mul(STATE_BYTES)).unwrap_or(usize::MAX);
        // Cap the estimate, which can be far too high for a large expression. `Pattern::new` limits
        // the compiled expression and its matching cache to `FILTER_REGEX_BYTES_MAX` each, so the
        // real memory use stays within a small multiple of that constant.
        FIXED_BYTES + bytes.min(3 * FILTER_REGEX_BYTES_MAX)
    }

    /// Returns true if the pattern matches anywhere in `text`. The estimated cost is subtracted
    /// from `budget`, the work that the query may still do. If too little is left, this returns
    /// false without searching.
    pub fn is_match(&self, text: &str, budget: &Budget) -> bool {
        // A match can start at each byte, and at the end of the text.
        let positions = u64::try_from(text.len())
            .unwrap_or(u64::MAX)
            .saturating_add(1);
        budget.spend(self.elements.saturating_mul(positions)) && self.regex.is_match(text)
    }
}

pub(super) fn depth_max() -> u32 {
    u32::try_from(FILTER_DEPTH_MAX).unwrap_or(u32::MAX)
}

/// Translates a client's regular expression to the source that the regex compiler gets. Fails if
/// the expression has more than `CLASSES_MAX` character classes, because parsing them would take
/// too much memory.
pub(super) fn source_of(text: &str) -> Result<String, FilterError> {
    if count_classes(text) > CLASSES_MAX {
        return Err(FilterError::Limit {
            what: "character classes in a regular expression",
            limit: CLASSES_MAX,
        });
    }
    Ok(with_ascii_classes(text))
}

/// Counts the character classes in an expression without parsing it: each unescaped `[`, and each
/// escape such as `\d` or `\pL`.
fn count_classes(text: &str) -> usize {
    let mut classes = 0;
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let is_class = match byte {
            b'\\' => bytes
                .next()
                .is_some_and(|letter| b"pPdDsSwW".contains(&letter)),
            byte => byte == b'[',
        };
        classes += usize::from(is_class);
    }
    classes
}

/// Rewrites `\d`, `\s`, `\w` and their negations to match only ASCII, as they do in Go. With all of
/// Unicode, even `\w{20}` would exceed the size limit.
/// Source: Go's documentation of `regexp/syntax`, "Perl character classes".
fn with_ascii_classes(text: &str) -> String {
    let mut source = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let escaped = if character == '\\' {
            characters.next()
        } else {
            None
        };
        let class = match escaped {
            Some('d' | 'D') => "0-9",
            Some('s' | 'S') => r"\t\n\f\r\x20",
            Some('w' | 'W') => "0-9A-Za-z_",
            _ => {
                source.push(character);
                if let Some(escaped) = escaped {
                    source.push(escaped);
                }
                continue;
            }
        };
        let is_negated = escaped.is_some_and(char::is_uppercase);
        source.push_str(if is_negated { "[^" } else { "[" });
        source.push_str(class);
        source.push(']');
    }
    source
}

/// Converts an error of the regex crate. The most common mistakes get the same messages as in Go.
/// Source: Consul's behaviour, as recorded in transcripts/random/catalog3.
pub(super) fn to_filter_error(text: &str, error: &regex::Error) -> FilterError {
    if let regex::Error::CompiledTooBig(limit) = error {
        return FilterError::Limit {
            what: "bytes in a compiled regular expression",
            limit: *limit,
        };
    }
    // The last line of the regex crate's message describes the mistake. The lines before it only
    // point to its position.
    let message = error.to_string();
    let last_line = message.lines().last().unwrap_or_default();
    let description = match last_line.trim_start_matches("error: ") {
        "unclosed group" => format!("missing closing ): `{text}`"),
        "unopened group" => format!("unexpected ): `{text}`"),
        other => other.to_owned(),
    };
    FilterError::Regex {
        expression: text.to_owned(),
        why: format!("error parsing regexp: {description}"),
    }
}

/// Counts the characters and classes of an expression, with repetitions expanded. `class_weight`
/// says how many elements one class counts as.
fn count_elements(parsed: &Hir, class_weight: fn(&Class) -> u64) -> u64 {
    let elements = |part| count_elements(part, class_weight);
    let count = match parsed.kind() {
        HirKind::Empty | HirKind::Look(_) => 0,
        HirKind::Class(class) => class_weight(class),
        HirKind::Literal(literal) => u64::try_from(literal.0.len()).unwrap_or(u64::MAX),
        HirKind::Capture(capture) => elements(&capture.sub),
        HirKind::Repetition(repeated) => {
            // The compiled regex has 5 copies of `a` for `a{3,5}`, 3 for `a{3,}`, and 1 for `a*`.
            let copies = repeated.max.unwrap_or(repeated.min).max(1);
            elements(&repeated.sub).saturating_mul(copies.into())
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(elements).fold(0, u64::saturating_add)
        }
    };
    count.max(1)
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn repetitions_count_as_often_as_they_are_compiled() {
        for (text, expected) in [
            ("", 1),
            ("web", 3),
            ("^web-.*$", 7),
            ("(a|[b-z]){3,10}", 20),
            ("(.*)(.*){31}$", 33),
            ("((a{10}){10}){10}", 1_000),
        ] {
            assert_eq!(Pattern::new(text).unwrap().elements, expected, "{text}");
        }
    }

    #[test]
    fn an_expression_that_needs_much_memory_is_refused_or_estimated_as_large() {
        for text in [r"\pL{100}".to_owned(), r"\pL".repeat(100_000)] {
            assert!(matches!(
                Pattern::whole(&text),
                Err(FilterError::Limit { .. })
            ));
        }
        assert!(Pattern::estimate_bytes("/users/[0-9]+") < 16 << 10);
        assert!((64 << 10..192 << 10).contains(&Pattern::estimate_bytes(r"/r1/\pL+/\pL+")));
    }

    #[test]
    fn only_the_compiled_size_limits_groups_and_length() {
        let groups: Vec<_> = (0..700).map(|number| format!("(/p{number})")).collect();
        let paths: Vec<_> = (0..900)
            .map(|number| format!("/api/v1/customers/{number}"))
            .collect();
        for (parts, text) in [(groups, "/p699"), (paths, "/api/v1/customers/899")] {
            assert!(
                Pattern::whole(&parts.join("|"))
                    .unwrap()
                    .is_match(text, &Budget::default())
            );
        }
    }

    #[test]
    fn classes_are_those_of_go() {
        for (expression, matched, other) in [
            (r"^\w{1,63}$", "web_1", "wéb"),
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[^\d\s]\D\S\W$", "aééé", "1ééé"),
            (r"^\\d$", r"\d", r"\1"),
        ] {
            let pattern = Pattern::new(expression).unwrap();
            let budget = Budget::default();
            let found = [matched, other].map(|text| pattern.is_match(text, &budget));
            assert_eq!(found, [true, false], "{expression}");
        }
    }

    proptest::proptest! {
        #[test]
        fn ascii_classes_change_no_match_of_ascii(
            expression in r"(\\[dDsSwW.\\]|\[\^?\\[dsW]a\]|[a1 .*+|^$]){0,6}",
            text in r"[a1 .\\_-]{0,5}",
        ) {
            let ours = Pattern::new(&expression).ok().map(|pattern| pattern.regex.is_match(&text));
            let plain = Regex::new(&expression).ok().map(|regex| regex.is_match(&text));
            proptest::prop_assert_eq!(ours, plain);
        }
    }

    #[test]
    fn an_expression_is_not_run_once_the_budget_is_exceeded() {
        let pattern = Pattern::new("^x{1000}").unwrap();
        let budget = Budget::default();
        let text = "x".repeat(1 << 10);
        let matched = (0..100)
            .filter(|_| pattern.is_match(&text, &budget))
            .count();
        assert!(budget.is_exceeded());
        let each = pattern.elements * ((1 << 10) + 1);
        assert_eq!(u64::try_from(matched), Ok(FILTER_STEPS_MAX / each));
        assert!(
            !Pattern::new("x").unwrap().is_match("x", &budget),
            "nothing is evaluated any more"
        );
    }
}
