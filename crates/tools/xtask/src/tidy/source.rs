//! Rules about single files: their headers, comments and forbidden names. The rules read lines, not
//! syntax, since rustfmt gives every file the same form.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::{Captures, Regex};

use super::complaint::Complaint;
use super::layers::{self, is_core};

/// One file. Only Rust sources and manifests have a string.
pub struct Source {
    pub path: String,
    pub text: String,
    /// The number of lines before the tests.
    own_lines: usize,
}

impl Source {
    pub fn new(path: &str, text: &str) -> Self {
        let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
        let lines: Vec<&str> = text.lines().collect();
        let begins_tests = |pair: &[&str]| {
            pair[0] == "#[cfg(test)]" && pair[1].contains("mod ") && pair[1].ends_with('{')
        };
        let tests = lines.windows(2).position(begins_tests);
        let own_lines = if is_test {
            0
        } else {
            tests.unwrap_or(lines.len())
        };
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
            own_lines,
        }
    }

    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// The lines before the tests with their numbers, counted from zero.
    pub fn own(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().take(self.own_lines).enumerate()
    }

    fn complain(&self, line: usize, found: impl Into<String>, instead: &str) -> Complaint {
        Complaint::new(&self.path, line, found, instead)
    }
}

pub fn judge(files: &[Source]) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    for source in files
        .iter()
        .filter(|it| it.is_rust() && !it.path.ends_with("/generated.rs"))
    {
        complaints.extend(header(source));
        complaints.extend(lines(source));
    }
    complaints.extend(split_impls(files));
    complaints
}

fn header(source: &Source) -> Option<Complaint> {
    let header_lines = source
        .text
        .lines()
        .take_while(|line| line.starts_with("//!"))
        .count();
    if (1..=HEADER_LINES_MAX).contains(&header_lines) {
        return None;
    }
    let instead = "open the file with `//!`, in at most ten lines: what it is, what it is not, \
                   which invariant it keeps";
    Some(source.complain(1, format!("a header of {header_lines} lines"), instead))
}

/// A string that is forbidden in some lines.
struct Banned {
    /// Every match contains one of these. Expressions are slow in a debug build.
    clues: &'static [&'static str],
    /// The expression is matched against a line without its indentation.
    text: Regex,
    /// Whether it is forbidden in this file, or in its tests.
    holds: fn(&Source, is_test: bool) -> bool,
    instead: &'static str,
}

impl Banned {
    fn has_clue_in(&self, text: &str) -> bool {
        self.clues.iter().any(|clue| text.contains(clue))
    }
}

#[expect(clippy::expect_used, reason = "a test reads all of them")]
static BANNED: LazyLock<Vec<Banned>> = LazyLock::new(|| {
    let banned = |clues: &'static [&'static str], text: &str, holds, instead| {
        // Code ends where a comment or a string begins.
        let text = text.replace("CODE", r#"^[^/"]*"#);
        Banned {
            clues,
            text: Regex::new(&text).expect("an expression"),
            holds,
            instead,
        }
    };
    vec![
        banned(
            &["// "],
            r"^// (?:use|let|mod|return|break|continue)\b.*;$",
            |_, _| true,
            DEAD_CODE,
        ),
        banned(
            &["// "],
            r"^// (?:\S*[(!].*;|[\w.]+ \S?= .*;|.*=>.*,|.*[^,] \{)$",
            |_, _| true,
            DEAD_CODE,
        ),
        banned(
            // The marks are cut short or split, so that this file does not break its own rule.
            &["TOD", "FIXM", "XX"],
            r"//.*\b(?:TO[D]O|FIXM[E]|XX[X])\b",
            |_, _| true,
            "do it now, or leave the mark out",
        ),
        banned(
            &["sleep"],
            r"CODE\bsleep(?:_until)?\(",
            |_, is_test| is_test,
            "advance `now`, pause tokio's clock, or wait for an event with a deadline",
        ),
        banned(
            &["clippy::"],
            r"clippy::(?:print_std|dbg_macro)",
            |source, _| is_core(&source.path),
            "return a fact; whoever handles it outside of the core says so",
        ),
        banned(
            &["imbl::"],
            r"CODE\bimbl::",
            |source, _| {
                !source.path.starts_with("crates/core/state/src/table")
                    && !source
                        .path
                        .starts_with("crates/core/routes/src/table/maps.rs")
            },
            "use `Table` of crates/core/state/src/table/mod.rs",
        ),
        banned(
            &["raft:"],
            r"CODE(?:^|[^:\w])raft::",
            |source, _| !source.path.starts_with("crates/core/replica/src/consensus"),
            "use the message types of crates/core/replica/src/consensus",
        ),
    ]
});

fn lines(source: &Source) -> Vec<Complaint> {
    let mut complaints = Vec::new();
    let possible: Vec<_> = BANNED
        .iter()
        .filter(|banned| banned.has_clue_in(&source.text))
        .collect();
    for (number, line) in source.text.lines().enumerate() {
        let width = line.chars().count();
        if width > LINE_CHARS_MAX {
            let found = format!("{width} characters, of at most {LINE_CHARS_MAX}");
            complaints.push(source.complain(number + 1, found, "break the line"));
        }
        let is_test = number >= source.own_lines;
        for banned in possible
            .iter()
            .filter(|banned| (banned.holds)(source, is_test))
        {
            if banned.has_clue_in(line) && banned.text.is_match(line.trim_start()) {
                complaints.push(source.complain(number + 1, line.trim(), banned.instead));
            }
        }
    }
    complaints
}

/// An inherent impl belongs to the file of its type, so that methods are easy to find.
fn split_impls(files: &[Source]) -> Vec<Complaint> {
    let crate_of = |source: &Source| {
        layers::crate_of(&source.path)
            .map_or("", |(folder, _)| folder)
            .to_owned()
    };
    let mut homes: BTreeMap<(String, String), BTreeSet<&str>> = BTreeMap::new();
    for source in files {
        for found in source.own().filter_map(|(_, line)| declaration(line)) {
            let key = (crate_of(source), found[1].to_owned());
            homes.entry(key).or_default().insert(&source.path);
        }
    }
    let mut complaints = Vec::new();
    for source in files {
        for (number, line) in source.own() {
            let Some(name) = inherent_impl(line) else {
                continue;
            };
            let Some(home) = homes.get(&(crate_of(source), name.to_owned())) else {
                continue;
            };
            if !home.contains(source.path.as_str()) {
                let home = home.iter().copied().collect::<Vec<_>>().join(", ");
                let found = format!("`impl {name}`, but the type stands in {home}");
                let instead = "move it next to the type, make it free functions, or split the type";
                complaints.push(source.complain(number + 1, found, instead));
            }
        }
    }
    complaints
}

/// The start of a struct or an enum, with its name.
fn declaration(line: &str) -> Option<Captures<'_>> {
    let has_clue =
        line.starts_with(['p', 's', 'e']) && (line.contains("struct ") || line.contains("enum "));
    if has_clue {
        STRUCT.captures(line)
    } else {
        None
    }
}

/// The type of `impl<T> Type<T> {`; none for the impl of a trait.
fn inherent_impl(line: &str) -> Option<&str> {
    let rest = line
        .strip_prefix("impl")
        .filter(|_| !line.contains(" for "))?;
    let mut depth = 0;
    let is_generic = |c: char| {
        depth += i32::from(c == '<') - i32::from(c == '>');
        depth > 0 || c == '>' || c == ' '
    };
    let name = rest.trim_start_matches(is_generic);
    name.split(|c: char| !c.is_alphanumeric()).next()
}

#[expect(clippy::expect_used, reason = "a test reads all of them")]
pub fn expression(text: &str) -> Regex {
    Regex::new(text).expect("an expression")
}

static STRUCT: LazyLock<Regex> =
    LazyLock::new(|| expression(r"^(?:pub(?:\([a-z]+\))? )?(?:struct|enum) (\w+)"));

const DEAD_CODE: &str = "delete code in comments; git remembers";
/// Fits two files next to each other on a laptop.
const LINE_CHARS_MAX: usize = 100;
/// A longer header is a document; it belongs in docs/.
const HEADER_LINES_MAX: usize = 10;
