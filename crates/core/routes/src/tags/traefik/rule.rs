//! Parses a Traefik rule: calls such as ``Host(`a`)``, combined with `!`, `&&`, `||` and
//! parentheses.
//!
//! Source: Traefik 3.7, "Rules & Priority".

use crate::tags::reader::shortened;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Call(Call),
    Not(Box<Rule>),
    All(Vec<Rule>),
    Any(Vec<Rule>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub matcher: String,
    /// The arguments of the matcher. There is always at least one.
    pub values: Vec<String>,
}

/// Why a rule cannot be parsed. The error never quotes a value from the rule, since a rule may
/// compare a header with a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("expected {what} at character {position}")]
    Expected { what: &'static str, position: usize },
    #[error("use at most {RULE_DEPTH_MAX} levels of parentheses and negations")]
    TooDeep,
}

/// A recursive descent parser. Its methods take the `depth`, which is the number of parentheses and
/// negations around the current position.
struct Parser<'a> {
    whole: &'a str,
    /// The end of `whole` that has not been parsed yet.
    rest: &'a str,
}

impl Rule {
    pub fn parse(text: &str) -> Result<Rule, SyntaxError> {
        let mut parser = Parser {
            whole: text,
            rest: text,
        };
        let depth = 0;
        let rule = parser.any_of(depth)?;
        if parser.rest.trim().is_empty() {
            Ok(rule)
        } else {
            Err(parser.expected("&& or ||"))
        }
    }
}

impl Parser<'_> {
    /// Parses `a || b || …`.
    fn any_of(&mut self, depth: usize) -> Result<Rule, SyntaxError> {
        let mut parts = vec![self.all_of(depth)?];
        while self.eat("||") {
            parts.push(self.all_of(depth)?);
        }
        Ok(Rule::Any(parts))
    }

    /// Parses `a && b && …`, which binds more tightly than `||`.
    fn all_of(&mut self, depth: usize) -> Result<Rule, SyntaxError> {
        let mut parts = vec![self.operand(depth)?];
        while self.eat("&&") {
            parts.push(self.operand(depth)?);
        }
        Ok(Rule::All(parts))
    }

    /// Parses a negation, a rule in parentheses, or a call.
    fn operand(&mut self, depth: usize) -> Result<Rule, SyntaxError> {
        if depth > RULE_DEPTH_MAX {
            return Err(SyntaxError::TooDeep);
        }
        if self.eat("!") {
            return Ok(Rule::Not(Box::new(self.operand(depth + 1)?)));
        }
        if !self.eat("(") {
            return self.call().map(Rule::Call);
        }
        let inner = self.any_of(depth + 1)?;
        if self.eat(")") {
            Ok(inner)
        } else {
            Err(self.expected("a closing parenthesis"))
        }
    }

    /// Parses a call such as ``Host(`a`, `b`)``. A comma may follow its last value.
    fn call(&mut self) -> Result<Call, SyntaxError> {
        let end = self.rest.find(|letter: char| !letter.is_ascii_alphabetic());
        let (matcher, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        if matcher.is_empty() || !self.eat("(") {
            return Err(self.expected("a matcher such as Host(`example.org`)"));
        }
        let mut values = vec![self.value()?];
        loop {
            let has_comma = self.eat(",");
            if self.eat(")") {
                return Ok(Call {
                    matcher: shortened(matcher),
                    values,
                });
            }
            if !has_comma {
                return Err(self.expected("a comma or a closing parenthesis"));
            }
            values.push(self.value()?);
        }
    }

    /// Parses a value in backticks or in double quotes.
    fn value(&mut self) -> Result<String, SyntaxError> {
        if self.eat("`") {
            let found = self.rest.split_once('`');
            let (value, rest) = found.ok_or_else(|| self.expected("a value with two backticks"))?;
            self.rest = rest;
            return Ok(value.to_owned());
        }
        if !self.eat("\"") {
            return Err(self.expected("a value in backticks"));
        }
        self.rest_of_quoted_value()
    }

    /// Parses a value after its opening double quote, up to and including the closing one.
    fn rest_of_quoted_value(&mut self) -> Result<String, SyntaxError> {
        let mut value = String::new();
        let mut letters = self.rest.chars();
        while let Some(letter) = letters.next() {
            match letter {
                '"' => {
                    self.rest = letters.as_str();
                    return Ok(value);
                }
                '\\' => match letters.next() {
                    Some(escaped @ ('\\' | '"')) => value.push(escaped),
                    _ => break,
                },
                _ => value.push(letter),
            }
        }
        Err(self.expected(r#"a closing quote, and no escapes but \\ and \""#))
    }

    /// Skips whitespace, and consumes `token` if it comes next. Returns true if it was consumed.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        let after = self.rest.strip_prefix(token);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    /// Builds the error for the current position, counted in characters from 1.
    fn expected(&self, what: &'static str) -> SyntaxError {
        let position = self.whole.chars().count() - self.rest.chars().count() + 1;
        SyntaxError::Expected { what, position }
    }
}

/// Limits the nesting of a rule. This bounds the recursion in the parser, and in all code that
/// walks the resulting condition.
const RULE_DEPTH_MAX: usize = 16;
