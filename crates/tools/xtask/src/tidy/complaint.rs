//! What a rule reports: the place, the violation and its remedy.

use std::fmt;

/// One violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Complaint {
    path: String,
    /// Counted from one; zero for the whole file or folder.
    line: usize,
    found: String,
    instead: String,
}

impl Complaint {
    pub fn new(path: &str, line: usize, found: impl Into<String>, instead: &str) -> Self {
        let path = path.to_owned();
        let instead = instead.to_owned();
        Self {
            path,
            line,
            found: found.into(),
            instead,
        }
    }
}

impl fmt::Display for Complaint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}:{}: {}", self.path, self.line, self.found)?;
        write!(out, "    instead: {}", self.instead)
    }
}
