//! The grammar: `or` binds less than `and`, `and` less than `not`; a match compares a selector.
//!
//! It tries the same alternatives in the same order as Consul, so that the places and expectations
//! in errors are the same. Where the public grammar would read a part twice, this parser reuses the
//! first result: nested parentheses cost linear time.

use super::scan::{Class, Scanner};
use super::{FILTER_BYTES_MAX, FILTER_DEPTH_MAX, FILTER_TESTS_MAX, FilterError};

/// A filter as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expression {
    Or(Vec<Expression>),
    And(Vec<Expression>),
    Not(Box<Expression>),
    Test(Test),
}

/// One comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Test {
    pub selector: Vec<String>,
    pub operator: Operator,
    pub negated: bool,
    /// Empty for operators without one.
    pub value: String,
}

/// The operator of a comparison, without its negation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    In,
    Empty,
    Matches,
}

pub(super) fn parse(text: &str) -> Result<Expression, FilterError> {
    if text.len() > FILTER_BYTES_MAX {
        return Err(FilterError::Limit {
            what: "bytes",
            limit: FILTER_BYTES_MAX,
        });
    }
    let mut parser = Parser {
        scan: Scanner::new(text),
        depth: 0,
        tests: 0,
        over: None,
    };
    parser.scan.blanks();
    let found = parser.or();
    parser.scan.blanks();
    let ended = found.is_some() && parser.scan.end();
    match (parser.over, found) {
        (Some(limit), _) => Err(limit),
        (None, Some(found)) if ended && !parser.scan.has_complaint() => Ok(found),
        _ => Err(parser.scan.error()),
    }
}

struct Parser<'a> {
    scan: Scanner<'a>,
    depth: usize,
    tests: usize,
    /// The first exceeded limit.
    over: Option<FilterError>,
}

impl Parser<'_> {
    fn or(&mut self) -> Option<Expression> {
        self.list("or", Parser::and, Expression::Or)
    }

    fn and(&mut self) -> Option<Expression> {
        self.list("and", Parser::not, Expression::And)
    }

    fn list(
        &mut self,
        between: &'static str,
        part: fn(&mut Self) -> Option<Expression>,
        of: fn(Vec<Expression>) -> Expression,
    ) -> Option<Expression> {
        let mut list = vec![part(self)?];
        loop {
            let at = self.scan.at();
            let goes_on = self.scan.blanks() && self.scan.word(between) && self.scan.blanks();
            match if goes_on { part(self) } else { None } {
                Some(next) => list.push(next),
                None => {
                    self.scan.back(at);
                    return if list.len() == 1 {
                        list.pop()
                    } else {
                        Some(of(list))
                    };
                }
            }
        }
    }

    fn not(&mut self) -> Option<Expression> {
        if self.over.is_some() {
            return None;
        }
        if self.depth == FILTER_DEPTH_MAX {
            self.over = Some(FilterError::Limit {
                what: "levels",
                limit: FILTER_DEPTH_MAX,
            });
            return None;
        }
        self.depth += 1;
        let at = self.scan.at();
        let mut found = None;
        if self.scan.word("not") && self.scan.blanks() {
            found = self.not().map(|inner| Expression::Not(Box::new(inner)));
        }
        if found.is_none() {
            self.scan.back(at);
            found = self.group();
        }
        if found.is_none() {
            self.scan.back(at);
            found = self.test().map(Expression::Test);
        }
        self.depth -= 1;
        found
    }

    fn group(&mut self) -> Option<Expression> {
        if !self.scan.word("(") {
            return None;
        }
        self.scan.blanks();
        let found = self.or()?;
        self.scan.blanks();
        if self.scan.word(")") {
            return Some(found);
        }
        let at = self.scan.at();
        self.scan.complain(at, "grouping", "Unmatched parentheses");
        None
    }

    fn test(&mut self) -> Option<Test> {
        let at = self.scan.at();
        let mut found = self.selector().and_then(|selector| self.compared(selector));
        if found.is_none() {
            self.scan.back(at);
            found = self.value_in();
        }
        if found.is_some() {
            self.tests += 1;
            if self.tests > FILTER_TESTS_MAX && self.over.is_none() {
                self.over = Some(FilterError::Limit {
                    what: "tests",
                    limit: FILTER_TESTS_MAX,
                });
            }
        }
        found
    }

    /// `selector operator value`, `selector is empty`.
    fn compared(&mut self, selector: Vec<String>) -> Option<Test> {
        let rest = self.scan.at();
        for (words, operator, negated) in OPERATORS {
            self.scan.back(rest);
            let is_sign = *operator == Operator::Equal;
            let value = if !self.words(words, is_sign) {
                None
            } else if *operator == Operator::Empty {
                Some(String::new())
            } else if self.scan.blanks() || is_sign {
                self.value()
            } else {
                None
            };
            if let Some(value) = value {
                return Some(Test {
                    selector,
                    operator: *operator,
                    negated: *negated,
                    value,
                });
            }
        }
        None
    }

    /// `value in selector`.
    fn value_in(&mut self) -> Option<Test> {
        let value = self.value()?;
        let rest = self.scan.at();
        for (words, negated) in [(["in"].as_slice(), false), (&["not", "in"], true)] {
            self.scan.back(rest);
            if self.words(words, false) && self.scan.blanks() {
                let at = self.scan.at();
                let Some(selector) = self.selector() else {
                    self.scan.complain(at, "match", "Invalid selector");
                    return None;
                };
                return Some(Test {
                    selector,
                    operator: Operator::In,
                    negated,
                    value,
                });
            }
        }
        None
    }

    /// Words with blanks before each; a sign needs none.
    fn words(&mut self, words: &[&'static str], is_sign: bool) -> bool {
        words
            .iter()
            .all(|word| (self.scan.blanks() || is_sign) && self.scan.word(word))
    }

    /// The steps of a selector: identifiers after dots, or texts in brackets.
    fn selector(&mut self) -> Option<Vec<String>> {
        let mut steps = vec![self.identifier()?];
        loop {
            let at = self.scan.at();
            let step = if self.scan.word(".") {
                self.identifier()
            } else if self.scan.word("[") {
                self.index()
            } else {
                None
            };
            match step {
                Some(step) => steps.push(step),
                None => {
                    self.scan.back(at);
                    return Some(steps);
                }
            }
        }
    }

    fn identifier(&mut self) -> Option<String> {
        let at = self.scan.at();
        if !self.scan.one(LETTER) {
            return None;
        }
        self.scan.many(LETTER_OR_DIGIT);
        Some(self.scan.since(at).to_owned())
    }

    fn index(&mut self) -> Option<String> {
        self.scan.blanks();
        let at = self.scan.at();
        let Some(key) = self.text() else {
            self.scan.complain(at, "index", "Invalid index");
            return None;
        };
        self.scan.blanks();
        if self.scan.word("]") {
            return Some(key);
        }
        let at = self.scan.at();
        self.scan.complain(at, "index", "Unclosed index expression");
        None
    }

    /// A value: a bare word that looks like a selector, a number, or a text in quotes.
    fn value(&mut self) -> Option<String> {
        let at = self.scan.at();
        if let Some(steps) = self.selector() {
            return Some(steps.join("."));
        }
        self.scan.back(at);
        if let Some(number) = self.number() {
            return Some(number);
        }
        self.scan.back(at);
        self.text()
    }

    fn number(&mut self) -> Option<String> {
        let start = self.scan.at();
        self.scan.word("-");
        if !self.scan.word("0") {
            if !self.scan.one(DIGIT_FIRST) {
                return None;
            }
            self.scan.many(DIGIT);
        }
        let whole = self.scan.at();
        if !(self.scan.word(".") && self.scan.one(DIGIT)) {
            self.scan.back(whole);
        } else {
            self.scan.many(DIGIT);
        }
        let at = self.scan.at();
        let number = self.scan.since(start).to_owned();
        let ends = self.scan.blanks() || self.scan.end() || self.scan.peek(')');
        self.scan.back(at);
        if !ends {
            self.scan.complain(at, "number", "Invalid number literal");
            return None;
        }
        Some(number)
    }

    fn text(&mut self) -> Option<String> {
        let start = self.scan.at();
        let quote = ["`", "\""]
            .into_iter()
            .find(|quote| self.scan.word(quote))?;
        let at = self.scan.at();
        if !self.scan.until(quote) {
            let end = self.scan.at();
            self.scan
                .complain(end, "string", "Unterminated string literal");
            return None;
        }
        let inside = self.scan.since(at);
        self.scan.word(quote);
        if quote == "`" {
            return Some(inside.replace('\r', ""));
        }
        let unquoted = unquote(inside);
        if unquoted.is_none() {
            self.scan.complain(start, "string", "invalid syntax");
        }
        Some(unquoted.unwrap_or_default())
    }
}

/// The inside of a Go string literal in double quotes; none if it is not one.
fn unquote(inside: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(inside.len());
    let mut rest = inside.chars();
    while let Some(next) = rest.next() {
        match next {
            '\n' => return None,
            '\\' => escape(&mut rest, &mut bytes)?,
            other => bytes.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    // Bytes given by number need not be UTF-8; nothing they are compared with holds such bytes.
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn escape(rest: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    const SIMPLE: [(char, u8); 9] = [
        ('a', 7),
        ('b', 8),
        ('f', 12),
        ('n', b'\n'),
        ('r', b'\r'),
        ('t', b'\t'),
        ('v', 11),
        ('\\', b'\\'),
        ('"', b'"'),
    ];
    let kind = rest.next()?;
    if let Some((_, byte)) = SIMPLE.iter().find(|(symbol, _)| *symbol == kind) {
        bytes.push(*byte);
        return Some(());
    }
    let (length, radix) = match kind {
        'x' => (2, 16),
        'u' => (4, 16),
        'U' => (8, 16),
        '0'..='7' => (3, 8),
        _ => return None,
    };
    let mut value = if radix == 8 { kind.to_digit(8)? } else { 0 };
    for _ in usize::from(radix == 8)..length {
        value = value
            .checked_mul(radix)?
            .checked_add(rest.next()?.to_digit(radix)?)?;
    }
    if matches!(kind, 'u' | 'U') {
        let symbol = char::from_u32(value)?;
        bytes.extend_from_slice(symbol.encode_utf8(&mut [0; 4]).as_bytes());
    } else {
        bytes.push(u8::try_from(value).ok()?);
    }
    Some(())
}

const LETTER: Class = Class {
    holds: |c| c.is_ascii_alphabetic(),
    shown: "[a-zA-Z]",
};
const LETTER_OR_DIGIT: Class = Class {
    holds: |c| c.is_ascii_alphanumeric() || c == '_',
    shown: "[a-zA-Z0-9_]",
};
const DIGIT_FIRST: Class = Class {
    holds: |c| matches!(c, '1'..='9'),
    shown: "[1-9]",
};
const DIGIT: Class = Class {
    holds: |c| c.is_ascii_digit(),
    shown: "[0-9]",
};

/// The operators behind a selector, in the order in which they are tried, and whether they negate.
const OPERATORS: &[(&[&str], Operator, bool)] = &[
    (&["=="], Operator::Equal, false),
    (&["!="], Operator::Equal, true),
    (&["contains"], Operator::In, false),
    (&["not", "contains"], Operator::In, true),
    (&["matches"], Operator::Matches, false),
    (&["not", "matches"], Operator::Matches, true),
    (&["is", "empty"], Operator::Empty, false),
    (&["is", "not", "empty"], Operator::Empty, true),
];
