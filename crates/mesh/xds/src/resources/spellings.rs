//! Widens the conditions of a permission that denies. Tribune's own proxy tests every reading of a
//! path and every value of a header, but Envoy tests one string.

use std::convert::Infallible;

use regex_syntax::ast::{self, AssertionKind, Ast};
use regex_syntax::escape;
use regex_syntax::hir::{Class, HirKind};

use crate::messages::{HeaderMatcher, RegexMatcher, RouteMatch, StringMatcher, regex};

/// Any bytes, even if they are not UTF-8.
const ANYTHING: &str = r"\C*";
/// What an application may read as a slash, and as the parameters of a segment.
const SLASH: &str = "(?i:/|%2F|%5C)";
const PARAMETERS: &str = "(?i:(?:;|%3B)[^/]*)?";

/// Envoy resolves `.` and `..` in a path. One that is left was hidden from it.
pub(super) fn hidden_dots() -> StringMatcher {
    regex(format!(
        r"{ANYTHING}{SLASH}\.\.?{PARAMETERS}(?:{SLASH}{ANYTHING})?"
    ))
}

/// A path that an application may split at other places than Envoy does.
pub(super) fn hidden_separators() -> StringMatcher {
    regex(format!("{ANYTHING}(?i:%2F|%5C|%3B|;){ANYTHING}"))
}

pub(super) fn double_slash() -> StringMatcher {
    regex(format!("{ANYTHING}//{ANYTHING}"))
}

/// The paths that match a route once their slashes are merged.
pub(super) fn with_more_slashes(route: &RouteMatch) -> RegexMatcher {
    let literal = || {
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
    };
    let text = route
        .safe_regex
        .as_ref()
        .map_or_else(literal, |pattern| pattern.regex.clone());
    let more = &mut |atom: &str| {
        if matches!(atom, "/" | r"\/") {
            "(?:/+)"
        } else {
            atom
        }
        .to_owned()
    };
    let rest = if route.prefix.is_empty() {
        ""
    } else {
        ANYTHING
    };
    RegexMatcher {
        regex: format!("(?:{}){rest}", rewritten(&text, more)),
    }
}

pub(super) fn with_other_readings(path: &StringMatcher) -> StringMatcher {
    let text = path
        .safe_regex
        .as_ref()
        .map_or(escape(&path.exact) + &escape(&path.prefix), |pattern| {
            pattern.regex.clone()
        });
    let mut digits_left = 0_u8;
    let pattern = rewritten(&text, &mut |atom| {
        let is_digit = digits_left > 0;
        digits_left = if atom == "%" {
            2
        } else {
            digits_left.saturating_sub(1)
        };
        match atom {
            "/" | r"\/" => format!("(?:(?:{PARAMETERS}{SLASH})+)"),
            _ if is_digit => format!("(?i:{atom})"),
            _ => with_escapes(atom),
        }
    });
    regex(format!(
        "(?:{pattern}){}",
        if path.prefix.is_empty() {
            PARAMETERS
        } else {
            ANYTHING
        }
    ))
}

/// Envoy joins the values of a repeated header with commas.
pub(super) fn with_each_value(header: HeaderMatcher) -> HeaderMatcher {
    let Some(text) = header
        .string_match
        .as_ref()
        .filter(|_| !header.invert_match)
    else {
        return header;
    };
    let value = match &text.safe_regex {
        Some(pattern) => rewritten(&pattern.regex, &mut str::to_owned),
        None if !text.exact.is_empty() => escape(&text.exact),
        None if !text.contains.is_empty() => return header,
        None => format!("{}{ANYTHING}{}", escape(&text.prefix), escape(&text.suffix)),
    };
    let flags = if text.ignore_case || header.name == ":method" {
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

/// A character or a class, or the percent-encoding of any punctuation in it.
fn with_escapes(atom: &str) -> String {
    let parsed = regex_syntax::parse(atom).map(|tree| tree.into_kind());
    let matches = |byte: &u8| match &parsed {
        Ok(HirKind::Literal(text)) => *text.0 == [*byte],
        Ok(HirKind::Class(Class::Unicode(class))) => class
            .iter()
            .any(|range| (range.start()..=range.end()).contains(&char::from(*byte))),
        _ => false,
    };
    let escapes: Vec<_> = (b'!'..=b'~')
        .filter(u8::is_ascii_punctuation)
        .filter(matches)
        .map(|byte| format!("{byte:02X}"))
        .collect();
    if escapes.is_empty() {
        atom.to_owned()
    } else {
        format!("(?:{atom}|%(?i:{}))", escapes.join("|"))
    }
}

/// The expression with each character and class replaced. It loses its anchors, because it becomes
/// a part of a longer one.
fn rewritten(pattern: &str, replace: &mut dyn FnMut(&str) -> String) -> String {
    let Ok(tree) = ast::parse::Parser::new().parse(pattern) else {
        return pattern.to_owned();
    };
    let Ok(text) = ast::visit(
        &tree,
        Rewriter {
            pattern,
            replace,
            text: String::new(),
            offset: 0,
        },
    );
    text
}

struct Rewriter<'a> {
    pattern: &'a str,
    replace: &'a mut dyn FnMut(&str) -> String,
    text: String,
    /// How much of the pattern is in the text.
    offset: usize,
}

impl ast::Visitor for Rewriter<'_> {
    type Output = String;
    type Err = Infallible;

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        use AssertionKind::{EndLine, EndText, StartLine, StartText};
        let start = node.span().start.offset;
        let end = node.span().end.offset;
        let new = match node {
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
        self.text.extend([
            self.pattern.get(self.offset..start).unwrap_or_default(),
            &new,
        ]);
        self.offset = end;
        Ok(())
    }

    fn finish(self) -> Result<String, Infallible> {
        Ok(self.text + self.pattern.get(self.offset..).unwrap_or_default())
    }
}
