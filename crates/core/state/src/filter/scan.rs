//! Reads the terminals of the grammar. For errors it records the farthest place where a terminal
//! was missing, and the terminals that were expected there.

use tribune_ordering::Order;

use super::FilterError;

/// The text, the current position, and the mistakes so far.
#[derive(Debug)]
pub(super) struct Scanner<'a> {
    text: &'a str,
    at: usize,
    farthest: usize,
    /// The terminals expected at `farthest`. Each is listed once, so the grammar limits the length.
    wanted: Vec<ExpectedPart>,
    complaints: Vec<String>,
}

/// A terminal that errors name; a class of characters by the way in which it is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedPart {
    Word(&'static str),
    Class(&'static str),
    End,
}

/// A set of characters, and its text in errors.
#[derive(Clone, Copy, Debug)]
pub(super) struct Class {
    pub holds: fn(char) -> bool,
    pub shown: &'static str,
}

const BLANK: Class = Class {
    holds: |c| matches!(c, ' ' | '\t' | '\r' | '\n'),
    shown: "[ \\t\\r\\n]",
};

impl<'a> Scanner<'a> {
    pub fn new(text: &'a str) -> Scanner<'a> {
        Scanner {
            text,
            at: 0,
            farthest: 0,
            wanted: Vec::new(),
            complaints: Vec::new(),
        }
    }

    /// The current position.
    pub fn at(&self) -> usize {
        self.at
    }

    /// Returns to an earlier position.
    pub fn back(&mut self, at: usize) {
        self.at = at;
    }

    /// The text from an earlier position to here.
    pub fn since(&self, at: usize) -> &'a str {
        self.text.get(at..self.at).unwrap_or_default()
    }

    /// Reads a fixed text.
    pub fn word(&mut self, word: &'static str) -> bool {
        if self.rest().starts_with(word) {
            self.at += word.len();
            return true;
        }
        self.want(ExpectedPart::Word(word));
        false
    }

    /// Reads one character of a class.
    pub fn one(&mut self, class: Class) -> bool {
        match self.rest().chars().next() {
            Some(next) if (class.holds)(next) => {
                self.at += next.len_utf8();
                true
            }
            _ => {
                self.want(ExpectedPart::Class(class.shown));
                false
            }
        }
    }

    /// Reads as many characters of a class as there are.
    pub fn many(&mut self, class: Class) {
        while self.one(class) {}
    }

    /// Reads blanks, at least one.
    pub fn blanks(&mut self) -> bool {
        let some = self.one(BLANK);
        if some {
            self.many(BLANK);
        }
        some
    }

    /// True at the end of the text.
    pub fn end(&mut self) -> bool {
        let ended = self.rest().is_empty();
        if !ended {
            self.want(ExpectedPart::End);
        }
        ended
    }

    /// True if this character is next; it is not read, and errors do not mention it.
    pub fn peek(&self, text: char) -> bool {
        self.rest().starts_with(text)
    }

    /// Reads up to a string, without it. False if it is missing.
    pub fn until(&mut self, stop: &str) -> bool {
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

    /// Records a mistake: the text will be refused in any case.
    pub fn complain(&mut self, at: usize, rule: &str, why: &str) {
        let complaint = format!("{}: rule \"{rule}\": {why}", self.place(at));
        if !self.complaints.contains(&complaint) {
            self.complaints.push(complaint);
        }
    }

    /// True if there was a mistake.
    pub fn has_complaint(&self) -> bool {
        !self.complaints.is_empty()
    }

    /// The recorded mistakes, or else the expected terminals at the farthest place.
    pub fn error(&self) -> FilterError {
        if self.has_complaint() {
            return FilterError::Invalid(self.complaints.join("\n"));
        }
        let mut shown: Vec<String> = Vec::new();
        for wanted in &self.wanted {
            match wanted {
                ExpectedPart::Word(text) => shown.push(format!("{text:?}")),
                ExpectedPart::Class(class) => shown.push((*class).to_owned()),
                // Errors name the end last, the others in the order of their texts.
                ExpectedPart::End => {}
            }
        }
        shown.order();
        shown.extend(
            self.wanted
                .contains(&ExpectedPart::End)
                .then(|| "EOF".to_owned()),
        );
        let list = match shown.split_last() {
            Some((last, before)) if !before.is_empty() => {
                format!("{} or {last}", before.join(", "))
            }
            _ => shown.concat(),
        };
        let place = self.place(self.farthest);
        FilterError::Invalid(format!("{place}: no match found, expected: {list}"))
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn want(&mut self, wanted: ExpectedPart) {
        if self.at > self.farthest {
            self.farthest = self.at;
            self.wanted.clear();
        }
        if self.at == self.farthest && !self.wanted.contains(&wanted) {
            self.wanted.push(wanted);
        }
    }

    /// Line, column in characters and offset in bytes. A line break counts as the start of the
    /// line it begins.
    fn place(&self, at: usize) -> String {
        let (before, rest) = self.text.split_at_checked(at).unwrap_or((self.text, ""));
        let line = before.matches('\n').count() + 1;
        let since = before.rsplit('\n').next().unwrap_or_default();
        if rest.starts_with('\n') {
            return format!("{}:0 ({at})", line + 1);
        }
        format!("{line}:{} ({at})", since.chars().count() + 1)
    }
}
