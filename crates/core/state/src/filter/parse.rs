//! Parses a filter. `not` binds more tightly than `and`, and `and` more tightly than `or`. The
//! rules call each other in the order `or`, `and`, `operand` and `test`, which is one comparison.
//!
//! The parser tries the same alternatives in the same order as Consul, so that its errors report
//! the same positions and expected tokens. Where the public grammar would read an operand again
//! because no `and` or `or` follows it, `Parser::list` keeps the operand that it has read. So
//! nested parentheses take linear time.

use super::scan::{Class, Scanner};
use super::{FILTER_BYTES_MAX, FILTER_DEPTH_MAX, FILTER_TESTS_MAX, FilterError};

const LETTER: Class = Class {
    contains: |c| c.is_ascii_alphabetic(),
    display: "[a-zA-Z]",
};
const LETTER_OR_DIGIT: Class = Class {
    contains: |c| c.is_ascii_alphanumeric() || c == '_',
    display: "[a-zA-Z0-9_]",
};
const NONZERO_DIGIT: Class = Class {
    contains: |c| matches!(c, '1'..='9'),
    display: "[1-9]",
};
const DIGIT: Class = Class {
    contains: |c| c.is_ascii_digit(),
    display: "[0-9]",
};

/// The operators that can follow a value. Each has its words, and whether it is negated.
const IN_OPERATORS: [(&[&str], bool); 2] = [(&["in"], false), (&["not", "in"], true)];

/// The operators that can follow a selector, in the order in which the parser tries them. Each has
/// its words, its `Operator`, and whether it is negated.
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

/// The syntax tree of a filter, before its field names and types have been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Expression {
    Or(Vec<Expression>),
    And(Vec<Expression>),
    Not(Box<Expression>),
    Test(Test),
}

/// One comparison in a filter, such as `Meta.env == "prod"`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Test {
    /// The path to the field, such as `["Meta", "env"]`.
    pub selector: Vec<String>,
    pub operator: Operator,
    pub negated: bool,
    /// The value to compare with. It is empty for `is empty`, which takes no value.
    pub value: String,
}

/// The operator of a comparison. `!=`, `not in` and the other negative forms use the same variants,
/// with `Test::negated` set.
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
        scanner: Scanner::new(text),
        depth: 0,
        test_count: 0,
        limit_error: None,
    };
    parser.scanner.eat_whitespace();
    let found = parser.or();
    parser.scanner.eat_whitespace();
    let is_complete = found.is_some() && parser.scanner.expect_end();

    // An exceeded limit stops the parser midway, so it takes precedence over syntax errors.
    if let Some(limit) = parser.limit_error {
        return Err(limit);
    }
    // The scanner describes both kinds of syntax error: text that no rule has matched, and a
    // definite mistake that a rule has recorded.
    match found {
        Some(expression) if is_complete && !parser.scanner.has_errors() => Ok(expression),
        _ => Err(parser.scanner.error()),
    }
}

/// A backtracking parser with one method for each rule of the grammar. A method that returns `None`
/// may have consumed input, so its caller rewinds the scanner before it tries an alternative.
///
/// A rule that merely does not match just returns `None`. A definite mistake, such as an
/// unterminated string, is also reported with `Scanner::record_error`. Rewinding does not remove
/// that error, so the filter is rejected even if another alternative matches.
struct Parser<'a> {
    scanner: Scanner<'a>,
    /// How deeply the current position is nested in parentheses and negations.
    depth: usize,
    /// How many comparisons have been parsed.
    test_count: usize,
    /// The error for the first limit that the filter has exceeded.
    limit_error: Option<FilterError>,
}

impl Parser<'_> {
    fn or(&mut self) -> Option<Expression> {
        self.list("or", Parser::and, Expression::Or)
    }

    fn and(&mut self) -> Option<Expression> {
        self.list("and", Parser::operand, Expression::And)
    }

    /// Parses one or more operands separated by `keyword`. Several operands are joined with
    /// `combine`, and a single one is returned as it is.
    fn list(
        &mut self,
        keyword: &'static str,
        parse_operand: fn(&mut Self) -> Option<Expression>,
        combine: fn(Vec<Expression>) -> Expression,
    ) -> Option<Expression> {
        let mut operands = vec![parse_operand(self)?];
        loop {
            let at = self.scanner.position();
            let has_keyword = self.scanner.eat_whitespace()
                && self.scanner.eat(keyword)
                && self.scanner.eat_whitespace();
            let next = if has_keyword {
                parse_operand(self)
            } else {
                None
            };
            let Some(operand) = next else {
                self.scanner.rewind(at);
                break;
            };
            operands.push(operand);
        }
        if operands.len() == 1 {
            operands.pop()
        } else {
            Some(combine(operands))
        }
    }

    /// Parses a negation, an expression in parentheses, or a single comparison.
    fn operand(&mut self) -> Option<Expression> {
        if self.limit_error.is_some() {
            return None;
        }
        if self.depth == FILTER_DEPTH_MAX {
            self.limit_error = Some(FilterError::Limit {
                what: "levels",
                limit: FILTER_DEPTH_MAX,
            });
            return None;
        }

        self.depth += 1;
        let at = self.scanner.position();
        let mut found = None;
        if self.scanner.eat("not") && self.scanner.eat_whitespace() {
            found = self.operand().map(|inner| Expression::Not(Box::new(inner)));
        }
        if found.is_none() {
            self.scanner.rewind(at);
            found = self.group();
        }
        if found.is_none() {
            self.scanner.rewind(at);
            found = self.test().map(Expression::Test);
        }
        self.depth -= 1;
        found
    }

    /// Parses an expression in parentheses.
    fn group(&mut self) -> Option<Expression> {
        if !self.scanner.eat("(") {
            return None;
        }
        self.scanner.eat_whitespace();
        let found = self.or()?;
        self.scanner.eat_whitespace();
        if self.scanner.eat(")") {
            return Some(found);
        }
        let at = self.scanner.position();
        self.scanner
            .record_error(at, "grouping", "Unmatched parentheses");
        None
    }

    /// Parses one comparison, which starts with either its selector or its value.
    fn test(&mut self) -> Option<Test> {
        let at = self.scanner.position();
        let mut found = self
            .selector()
            .and_then(|selector| self.operator_and_value(selector));
        if found.is_none() {
            self.scanner.rewind(at);
            found = self.value_in();
        }
        if found.is_some() {
            self.test_count += 1;
            if self.test_count > FILTER_TESTS_MAX && self.limit_error.is_none() {
                self.limit_error = Some(FilterError::Limit {
                    what: "tests",
                    limit: FILTER_TESTS_MAX,
                });
            }
        }
        found
    }

    /// Parses the rest of `selector operator value` or `selector is empty`, after the selector.
    fn operator_and_value(&mut self, selector: Vec<String>) -> Option<Test> {
        let operator_start = self.scanner.position();
        for (words, operator, negated) in OPERATORS {
            self.scanner.rewind(operator_start);
            if let Some(value) = self.value_after_operator(words, *operator) {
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

    /// Consumes the `words` of `operator`, and parses the value that follows. The value is empty
    /// for `is empty`, which takes none.
    fn value_after_operator(
        &mut self,
        words: &[&'static str],
        operator: Operator,
    ) -> Option<String> {
        // `==` and `!=` are the only operators that need no whitespace around them.
        let is_symbol = operator == Operator::Equal;
        if !self.eat_operator(words, is_symbol) {
            return None;
        }
        if operator == Operator::Empty {
            return Some(String::new());
        }
        let has_whitespace = self.scanner.eat_whitespace();
        if !has_whitespace && !is_symbol {
            return None;
        }
        self.value()
    }

    /// Parses `value in selector` or `value not in selector`.
    fn value_in(&mut self) -> Option<Test> {
        let value = self.value()?;
        let operator_start = self.scanner.position();
        let is_symbol = false;
        for (words, negated) in IN_OPERATORS {
            self.scanner.rewind(operator_start);
            if self.eat_operator(words, is_symbol) && self.scanner.eat_whitespace() {
                let at = self.scanner.position();
                let Some(selector) = self.selector() else {
                    self.scanner.record_error(at, "match", "Invalid selector");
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

    /// Consumes the words of an operator. Each word must follow whitespace, unless the operator is
    /// a symbol such as `==`.
    fn eat_operator(&mut self, words: &[&'static str], is_symbol: bool) -> bool {
        for word in words {
            let has_whitespace = self.scanner.eat_whitespace();
            if !has_whitespace && !is_symbol {
                return false;
            }
            if !self.scanner.eat(word) {
                return false;
            }
        }
        true
    }

    /// Parses a selector into its parts: identifiers separated by dots, or strings in brackets.
    fn selector(&mut self) -> Option<Vec<String>> {
        let mut steps = vec![self.identifier()?];
        loop {
            let at = self.scanner.position();
            let step = if self.scanner.eat(".") {
                self.identifier()
            } else if self.scanner.eat("[") {
                self.bracketed_key()
            } else {
                None
            };
            match step {
                Some(step) => steps.push(step),
                None => {
                    self.scanner.rewind(at);
                    return Some(steps);
                }
            }
        }
    }

    fn identifier(&mut self) -> Option<String> {
        let at = self.scanner.position();
        if !self.scanner.eat_char(LETTER) {
            return None;
        }
        self.scanner.eat_while(LETTER_OR_DIGIT);
        Some(self.scanner.text_since(at).to_owned())
    }

    /// Parses the rest of `["key"]` after the opening bracket, and returns the key.
    fn bracketed_key(&mut self) -> Option<String> {
        self.scanner.eat_whitespace();
        let at = self.scanner.position();
        let Some(key) = self.string() else {
            self.scanner.record_error(at, "index", "Invalid index");
            return None;
        };
        self.scanner.eat_whitespace();
        if self.scanner.eat("]") {
            return Some(key);
        }
        let at = self.scanner.position();
        self.scanner
            .record_error(at, "index", "Unclosed index expression");
        None
    }

    /// Parses a value: a bare word that looks like a selector, a number, or a quoted string.
    fn value(&mut self) -> Option<String> {
        let at = self.scanner.position();
        if let Some(steps) = self.selector() {
            return Some(steps.join("."));
        }
        self.scanner.rewind(at);
        if let Some(number) = self.number() {
            return Some(number);
        }
        self.scanner.rewind(at);
        self.string()
    }

    fn number(&mut self) -> Option<String> {
        let start = self.scanner.position();
        self.scanner.eat("-");
        if !self.scanner.eat("0") {
            if !self.scanner.eat_char(NONZERO_DIGIT) {
                return None;
            }
            self.scanner.eat_while(DIGIT);
        }

        let integer_end = self.scanner.position();
        let has_fraction = self.scanner.eat(".") && self.scanner.eat_char(DIGIT);
        if has_fraction {
            self.scanner.eat_while(DIGIT);
        } else {
            self.scanner.rewind(integer_end);
        }

        let end = self.scanner.position();
        let number = self.scanner.text_since(start).to_owned();
        let is_terminated =
            self.scanner.eat_whitespace() || self.scanner.expect_end() || self.scanner.peek(')');
        self.scanner.rewind(end);
        if !is_terminated {
            self.scanner
                .record_error(end, "number", "Invalid number literal");
            return None;
        }
        Some(number)
    }

    /// Parses a raw string in backticks, or a string with escapes in double quotes.
    fn string(&mut self) -> Option<String> {
        let start = self.scanner.position();
        let quote = if self.scanner.eat("`") {
            "`"
        } else if self.scanner.eat("\"") {
            "\""
        } else {
            return None;
        };
        let at = self.scanner.position();
        if !self.scanner.skip_until(quote) {
            let end = self.scanner.position();
            self.scanner
                .record_error(end, "string", "Unterminated string literal");
            return None;
        }
        let inside = self.scanner.text_since(at);
        self.scanner.eat(quote);
        if quote == "`" {
            return Some(inside.replace('\r', ""));
        }
        let Some(unquoted) = unquote(inside) else {
            // The recorded error rejects the filter, but parsing continues to find further errors.
            self.scanner.record_error(start, "string", "invalid syntax");
            return Some(String::new());
        };
        Some(unquoted)
    }
}

/// Resolves the escapes between the double quotes of a Go string literal. Returns `None` if the
/// literal is invalid.
fn unquote(inside: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(inside.len());
    let mut rest = inside.chars();
    while let Some(next) = rest.next() {
        match next {
            '\n' => return None,
            '\\' => read_escape(&mut rest, &mut bytes)?,
            other => bytes.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    // Numeric escapes can produce invalid UTF-8. A lossy conversion is enough, because the fields
    // that a filter compares with never contain such bytes.
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads the escape sequence after a backslash from `rest`, and appends its value to `bytes`.
fn read_escape(rest: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    const SIMPLE: [(char, u8); 9] = [
        ('a', 0x07), // bell
        ('b', 0x08), // backspace
        ('f', 0x0c), // form feed
        ('n', b'\n'),
        ('r', b'\r'),
        ('t', b'\t'),
        ('v', 0x0b), // vertical tab
        ('\\', b'\\'),
        ('"', b'"'),
    ];
    let kind = rest.next()?;
    if let Some((_, byte)) = SIMPLE.iter().find(|(symbol, _)| *symbol == kind) {
        bytes.push(*byte);
        return Some(());
    }

    // In an octal escape, the character after the backslash is already the first digit.
    let (mut value, digits_left, radix) = match kind {
        'x' => (0, 2, 16),
        'u' => (0, 4, 16),
        'U' => (0, 8, 16),
        '0'..='7' => (kind.to_digit(8)?, 2, 8),
        _ => return None,
    };
    for _ in 0..digits_left {
        let shifted = value.checked_mul(radix)?;
        let digit = rest.next()?.to_digit(radix)?;
        value = shifted.checked_add(digit)?;
    }
    if matches!(kind, 'u' | 'U') {
        let symbol = char::from_u32(value)?;
        bytes.extend_from_slice(symbol.encode_utf8(&mut [0; 4]).as_bytes());
    } else {
        bytes.push(u8::try_from(value).ok()?);
    }
    Some(())
}
