//! Reads the terminals of the filter grammar: fixed words, and single characters of a class. For
//! error messages, the scanner records the farthest position at which a terminal failed to match,
//! and the terminals that were expected there.

use tribune_ordering::Order;

use super::FilterError;

/// A cursor in the text of a filter, which also collects the syntax errors found so far.
#[derive(Debug)]
pub(super) struct Scanner<'a> {
    text: &'a str,
    /// The current position, as a byte offset.
    at: usize,
    /// The highest byte offset at which a terminal has failed to match.
    farthest: usize,
    /// The tokens that the grammar would have accepted at the byte offset `farthest`, without
    /// duplicates. A syntax error lists them after "expected:".
    expected: Vec<ExpectedPart>,
    errors: Vec<String>,
}

/// A token that a syntax error lists after "expected:". For a character class, this stores the text
/// to print, such as `[0-9]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedPart {
    Word(&'static str),
    Class(&'static str),
    End,
}

/// A set of characters, and the way that error messages display it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Class {
    pub contains: fn(char) -> bool,
    pub display: &'static str,
}

const WHITESPACE: Class = Class {
    contains: |c| matches!(c, ' ' | '\t' | '\r' | '\n'),
    display: "[ \\t\\r\\n]",
};

impl<'a> Scanner<'a> {
    pub fn new(text: &'a str) -> Scanner<'a> {
        Scanner {
            text,
            at: 0,
            farthest: 0,
            expected: Vec::new(),
            errors: Vec::new(),
        }
    }

    /// Returns the current position as a byte offset.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Moves back to an earlier position.
    pub fn rewind(&mut self, at: usize) {
        self.at = at;
    }

    /// Returns the text between an earlier position and the current one.
    pub fn text_since(&self, at: usize) -> &'a str {
        self.text.get(at..self.at).unwrap_or_default()
    }

    /// Consumes `word` if it comes next, and returns whether it did.
    pub fn eat(&mut self, word: &'static str) -> bool {
        if self.rest().starts_with(word) {
            self.at += word.len();
            return true;
        }
        self.record_expected(ExpectedPart::Word(word));
        false
    }

    /// Consumes one character if it belongs to `class`, and returns whether it did.
    pub fn eat_char(&mut self, class: Class) -> bool {
        match self.rest().chars().next() {
            Some(next) if (class.contains)(next) => {
                self.at += next.len_utf8();
                true
            }
            _ => {
                self.record_expected(ExpectedPart::Class(class.display));
                false
            }
        }
    }

    /// Consumes characters for as long as they belong to `class`.
    pub fn eat_while(&mut self, class: Class) {
        while self.eat_char(class) {}
    }

    /// Consumes all whitespace at the current position. Returns false if there is none.
    pub fn eat_whitespace(&mut self) -> bool {
        let has_whitespace = self.eat_char(WHITESPACE);
        if has_whitespace {
            self.eat_while(WHITESPACE);
        }
        has_whitespace
    }

    /// Returns true at the end of the text. Otherwise, records that the end was expected.
    pub fn expect_end(&mut self) -> bool {
        let ended = self.rest().is_empty();
        if !ended {
            self.record_expected(ExpectedPart::End);
        }
        ended
    }

    /// Returns true if `character` comes next. The character is not consumed, and error messages do
    /// not list it as expected.
    pub fn peek(&self, character: char) -> bool {
        self.rest().starts_with(character)
    }

    /// Advances to the next occurrence of `stop`, without consuming it. If there is none, advances
    /// to the end of the text and returns false.
    pub fn skip_until(&mut self, stop: &str) -> bool {
        match self.rest().find(stop) {
            Some(length) => {
                self.at += length;
                true
            }
            None => {
                self.at = self.text.len();
                false
            }
        }
    }

    /// Records a syntax error. The filter is then rejected even if the rest of it parses.
    pub fn record_error(&mut self, at: usize, rule: &str, message: &str) {
        let error = format!("{}: rule \"{rule}\": {message}", self.format_position(at));
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Builds the error for a rejected filter. It lists the recorded syntax errors or, if there are
    /// none, the terminals that were expected at the farthest position.
    pub fn error(&self) -> FilterError {
        if self.has_errors() {
            return FilterError::Invalid(self.errors.join("\n"));
        }
        let list = self.expected_list();
        let place = self.format_position(self.farthest);
        FilterError::Invalid(format!("{place}: no match found, expected: {list}"))
    }

    /// Lists the expected terminals in the form `"(", [0-9] or EOF`.
    fn expected_list(&self) -> String {
        let mut names: Vec<String> = Vec::new();
        for expected in &self.expected {
            match expected {
                ExpectedPart::Word(text) => names.push(format!("{text:?}")),
                ExpectedPart::Class(class) => names.push((*class).to_owned()),
                // `EOF` comes last in the message, so it is added below, after sorting.
                ExpectedPart::End => {}
            }
        }
        names.order();
        if self.expected.contains(&ExpectedPart::End) {
            names.push("EOF".to_owned());
        }

        match names.split_last() {
            Some((last, before)) if !before.is_empty() => {
                format!("{} or {last}", before.join(", "))
            }
            _ => names.concat(),
        }
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn record_expected(&mut self, expected: ExpectedPart) {
        if self.at > self.farthest {
            self.farthest = self.at;
            self.expected.clear();
        }
        if self.at == self.farthest && !self.expected.contains(&expected) {
            self.expected.push(expected);
        }
    }

    /// Formats a position as `line:column (offset)`, with the column in characters and the offset
    /// in bytes. A line break counts as column 0 of the line that follows it.
    fn format_position(&self, at: usize) -> String {
        let (before, rest) = self.text.split_at_checked(at).unwrap_or((self.text, ""));
        let line = before.matches('\n').count() + 1;
        if rest.starts_with('\n') {
            return format!("{}:0 ({at})", line + 1);
        }
        let line_so_far = before.rsplit('\n').next().unwrap_or_default();
        let column = line_so_far.chars().count() + 1;
        format!("{line}:{column} ({at})")
    }
}
