//! Builds Envoy's regular expressions for a permission that denies requests, so that a client
//! cannot evade it by spelling a path or header differently: `//admin` in place of `/admin`.
//!
//! Tribune's own proxy tests every way in which an application might interpret a path, and every
//! value of a header. Envoy tests only one string, so its pattern is widened to match them all.
//! This is done atom by atom. An atom is one character or character class of a pattern.

use std::convert::Infallible;

use regex_syntax::ast::{self, AssertionKind, Ast};
use regex_syntax::escape;
use regex_syntax::hir::{Class, HirKind};

use crate::messages::{HeaderMatcher, RegexMatcher, RouteMatch, StringMatcher, regex};

/// A pattern that matches any bytes, even if they are not UTF-8.
const ANYTHING: &str = r"\C*";
/// A pattern for everything that an application may interpret as a slash.
const SLASH: &str = "(?i:/|%2F|%5C)";
/// A pattern for the optional parameters of a path segment, such as `;v=1`.
const PARAMETERS: &str = "(?i:(?:;|%3B)[^/]*)?";

/// Matches a path that still contains a `.` or `..` segment. Envoy resolves the plain ones, so any
/// that is left was hidden from it by escapes or parameters.
pub(super) fn hidden_dots() -> StringMatcher {
    regex(format!(
        r"{ANYTHING}{SLASH}\.\.?{PARAMETERS}(?:{SLASH}{ANYTHING})?"
    ))
}

/// Matches a path that an application may split into different segments than Envoy does.
pub(super) fn hidden_separators() -> StringMatcher {
    regex(format!("{ANYTHING}(?i:%2F|%5C|%3B|;){ANYTHING}"))
}

pub(super) fn double_slash() -> StringMatcher {
    regex(format!("{ANYTHING}//{ANYTHING}"))
}

/// Builds a regular expression that matches the same paths as `route`, but allows each slash to be
/// repeated. For example, a route for `/a/b` gives a pattern that also matches `//a///b`.
///
/// An ingress gateway uses the pattern to refuse requests that would slip past `route`.
pub(super) fn with_more_slashes(route: &RouteMatch) -> RegexMatcher {
    // A route has only one of `safe_regex`, `path` and `prefix`. The others are empty.
    let original = match &route.safe_regex {
        Some(pattern) => pattern.regex.clone(),
        None => {
            let flags = if route.case_sensitive == Some(false) {
                "i"
            } else {
                ""
            };
            format!(
                "(?{flags}:{}{})",
                escape(&route.path),
                escape(&route.prefix)
            )
        }
    };
    let pattern = rewritten(&original, &mut |atom| match atom {
        "/" | r"\/" => "(?:/+)".to_owned(),
        _ => atom.to_owned(),
    });
    // The pattern must match the whole path, so a prefix needs a wildcard after it.
    let ending = if route.prefix.is_empty() {
        ""
    } else {
        ANYTHING
    };
    RegexMatcher {
        regex: format!("(?:{pattern}){ending}"),
    }
}

/// Finds the hex digits of percent escapes, such as `%2F`, among the atoms of a pattern.
#[derive(Default)]
struct EscapeTracker {
    hex_digits_left: u8,
}

impl EscapeTracker {
    /// Takes the next character or character class (`atom`) of a regular expression. Returns true
    /// if it stands in the place of one of the two hex digits after a `%`.
    fn next_is_hex_digit(&mut self, atom: &str) -> bool {
        let is_hex_digit = self.hex_digits_left > 0;
        self.hex_digits_left = if atom == "%" {
            2
        } else {
            self.hex_digits_left.saturating_sub(1)
        };
        is_hex_digit
    }
}

/// Widens a path matcher to the spellings that an application may treat as the same path: repeated
/// or escaped slashes, segment parameters, and percent-encoded punctuation.
///
/// Intentions that deny a path use this. For example, the exact path `/a/b` then also matches
/// `//a%2Fb` and `/a;v=1/b;v=2`.
pub(super) fn with_other_readings(path: &StringMatcher) -> StringMatcher {
    // Express the path matcher as a regular expression. Only one of `safe_regex`, `exact` and
    // `prefix` is set, and the others are empty.
    let original = path
        .safe_regex
        .as_ref()
        .map_or(escape(&path.exact) + &escape(&path.prefix), |pattern| {
            pattern.regex.clone()
        });
    let mut escapes = EscapeTracker::default();
    let pattern = rewritten(&original, &mut |atom| {
        let is_hex_digit = escapes.next_is_hex_digit(atom);
        match atom {
            // One or more slashes, each of which may follow parameters such as `;v=1`.
            "/" | r"\/" => format!("(?:(?:{PARAMETERS}{SLASH})+)"),
            // The digits of an escape such as `%2F` match in both upper and lower case.
            _ if is_hex_digit => format!("(?i:{atom})"),
            _ => with_escapes(atom),
        }
    });
    // Envoy matches the whole request path, so a prefix needs a wildcard after it. Other paths may
    // be followed only by parameters such as `;v=1`, which many applications ignore.
    let ending = if path.prefix.is_empty() {
        PARAMETERS
    } else {
        ANYTHING
    };
    regex(format!("(?:{pattern}){ending}"))
}

/// Widens a header matcher so that it matches any one value of a repeated header. Envoy joins those
/// values with commas before it matches them.
pub(super) fn with_each_value(header: HeaderMatcher) -> HeaderMatcher {
    // This function widens the header test so that a rule denies more requests. An inverted test
    // denies the requests whose header does not match, so widening it would deny fewer. Leave it as
    // it is.
    if header.invert_match {
        return header;
    }
    let Some(matcher) = &header.string_match else {
        return header;
    };
    // The field that is set decides the kind of the string matcher. The others are empty.
    let value = match &matcher.safe_regex {
        // Only remove the anchors, such as `^` and `$`. They would prevent a match once this
        // regular expression is part of a longer one.
        Some(pattern) => rewritten(&pattern.regex, &mut str::to_owned),
        None if !matcher.exact.is_empty() => escape(&matcher.exact),
        // Envoy joins the values of a repeated header with commas before it matches them. A
        // substring test finds its text in any of those values, so it needs no rewriting.
        None if !matcher.contains.is_empty() => return header,
        // What remains is a test for a prefix or a suffix.
        None => format!(
            "{}{ANYTHING}{}",
            escape(&matcher.prefix),
            escape(&matcher.suffix)
        ),
    };
    // Match HTTP methods case-insensitively, as Tribune's built-in proxy does. Otherwise, a caller
    // could send `delete` to evade a rule that denies `DELETE`.
    let flags = if matcher.ignore_case || header.name == ":method" {
        "i"
    } else {
        ""
    };
    let pattern = format!("(?:{ANYTHING},)?(?{flags}:{value})(?:,{ANYTHING})?");
    HeaderMatcher {
        string_match: Some(regex(pattern)),
        ..header
    }
}

/// Widens a regex character or class so that it also matches the percent-encoded form of any
/// punctuation in it.
fn with_escapes(atom: &str) -> String {
    let parsed = regex_syntax::parse(atom).map(|tree| tree.into_kind());
    let atom_matches = |byte: &u8| match &parsed {
        Ok(HirKind::Literal(text)) => *text.0 == [*byte],
        Ok(HirKind::Class(Class::Unicode(class))) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&char::from(*byte))),
        _ => false,
    };
    let escapes: Vec<_> = (b'!'..=b'~')
        .filter(u8::is_ascii_punctuation)
        .filter(atom_matches)
        .map(|byte| format!("{byte:02X}"))
        .collect();
    if escapes.is_empty() {
        atom.to_owned()
    } else {
        format!("(?:{atom}|%(?i:{}))", escapes.join("|"))
    }
}

/// Rewrites a regular expression by passing each character and character class through `replace`.
/// Anchors are removed, because the result becomes part of a longer expression.
///
/// If `pattern` cannot be parsed, it is returned unchanged.
fn rewritten(pattern: &str, replace: &mut dyn FnMut(&str) -> String) -> String {
    let Ok(tree) = ast::parse::Parser::new().parse(pattern) else {
        return pattern.to_owned();
    };
    let rewriter = Rewriter {
        pattern,
        replace,
        text: String::new(),
        offset: 0,
    };
    let Ok(text) = ast::visit(&tree, rewriter);
    text
}

/// Copies the regular expression `pattern` into `text` while visiting its syntax tree. Each
/// character and character class is passed through `replace`, which may, for example, turn `/` into
/// an expression that also matches `//`. Anchors are removed, so that the result can be part of a
/// longer expression.
struct Rewriter<'a> {
    pattern: &'a str,
    replace: &'a mut dyn FnMut(&str) -> String,
    text: String,
    /// The number of bytes of `pattern` that have been rewritten into `text`.
    offset: usize,
}

impl ast::Visitor for Rewriter<'_> {
    type Output = String;
    type Err = Infallible;

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        use AssertionKind::{EndLine, EndText, StartLine, StartText};
        let start = node.span().start.offset;
        let end = node.span().end.offset;
        let replacement = match node {
            Ast::Assertion(anchor)
                if matches!(anchor.kind, StartLine | EndLine | StartText | EndText) =>
            {
                "(?:)".to_owned()
            }
            Ast::Literal(_)
            | Ast::Dot(_)
            | Ast::ClassPerl(_)
            | Ast::ClassUnicode(_)
            | Ast::ClassBracketed(_) => {
                (self.replace)(self.pattern.get(start..end).unwrap_or_default())
            }
            _ => return Ok(()),
        };
        let unchanged = self.pattern.get(self.offset..start).unwrap_or_default();
        self.text.push_str(unchanged);
        self.text.push_str(&replacement);
        self.offset = end;
        Ok(())
    }

    fn finish(self) -> Result<String, Infallible> {
        Ok(self.text + self.pattern.get(self.offset..).unwrap_or_default())
    }
}
