//! Compares one answer with the recorded one, and lists the differences line by line. It also
//! stores the values of placeholders, by the rules of transcripts/README.md.

use std::collections::BTreeSet;
use std::fmt::Debug;

use serde_json::{Map, Value};

use super::pattern::{self, Bindings, is_placeholder};
use super::transcript::{Exchange, Modes, Request};
use crate::http;

/// Consul 2.1 has this count, as the tests of its Go client show. The recordings are older.
const NEWER_COUNT: &str = ".ConnectServiceInstances.inference-gateway";

/// JSON writes a whole float without its point, so a recording may show this float as an integer.
const DEVIATION: &str = ".Stddev";

/// The real answer.
#[derive(Debug, Clone)]
pub enum Answer {
    Http(http::Answer),
    /// The connection was closed, or refused, without an answer.
    NoConnection(String),
    Cli {
        exit: i32,
        out: String,
        err: String,
    },
    /// Lines in the format of a transcript.
    Dns(Vec<String>),
}

/// The differences between a recorded and a real answer; none means equal.
pub fn compare(exchange: &Exchange, real: &Answer, bindings: &mut Bindings) -> Vec<String> {
    let mut comparison = Comparison {
        modes: exchange.modes,
        bindings,
        differences: Vec::new(),
    };
    let recorded = &exchange.answer;
    let first = recorded.first().map_or("", String::as_str);
    match (&exchange.request, real) {
        (Request::Http { .. }, Answer::NoConnection(_)) if first == NO_CONNECTION => {}
        (Request::Http { .. }, Answer::Http(real)) => comparison.http(recorded, real),
        (Request::Cli { .. }, Answer::Cli { exit, out, err }) => {
            comparison.cli(recorded, *exit, out, err);
        }
        (Request::Dig { .. }, Answer::Dns(lines)) => comparison.dns(recorded, lines),
        (_, Answer::NoConnection(error)) => comparison.note(format!("no answer: {error}")),
        (request, real) => comparison.note(format!("{request:?} cannot be answered by {real:?}")),
    }
    let differences = comparison.differences;
    bindings.end_answer(differences.is_empty());
    differences
}

struct Comparison<'a> {
    modes: Modes,
    bindings: &'a mut Bindings,
    differences: Vec<String>,
}

impl Comparison<'_> {
    fn note(&mut self, difference: String) {
        self.differences.push(difference);
    }

    fn text(&mut self, at: &str, recorded: &str, real: &str) {
        if let Err(error) = pattern::matches(recorded, real, self.bindings) {
            self.note(format!("{at}: {error}"));
        }
    }

    /// Whether a comparison finds no difference. Only then does it store values of placeholders.
    fn fits(&mut self, compare: impl FnOnce(&mut Comparison<'_>)) -> bool {
        let mut bindings = self.bindings.clone();
        let modes = self.modes;
        let differences = Vec::new();
        let mut attempt = Comparison {
            modes,
            bindings: &mut bindings,
            differences,
        };
        compare(&mut attempt);
        let fits = attempt.differences.is_empty();
        if fits {
            *self.bindings = bindings;
        }
        fits
    }

    /// Compares two lists as sets: each recorded element claims a real one that fits. Returns the
    /// recorded ones that found none, and the real ones that are left.
    fn claim<'v, T>(
        &mut self,
        recorded: &'v [T],
        real: &'v [T],
        compare: impl Fn(&mut Comparison<'_>, &T, &T),
    ) -> (Vec<&'v T>, Vec<&'v T>) {
        let mut missing = Vec::new();
        let mut owners = vec![None; real.len()];
        for wanted in recorded {
            if !self.assign(wanted, real, &mut owners, &mut BTreeSet::new(), &compare) {
                missing.push(wanted);
            }
        }
        let free = real.iter().zip(owners).filter(|(_, owner)| owner.is_none());
        (missing, free.map(|(real, _)| real).collect())
    }

    /// Makes `wanted` the owner of a real element. If no free one fits, it takes one whose owner
    /// can move: `<duration>` may have claimed the only `0s`.
    fn assign<'v, T>(
        &mut self,
        wanted: &'v T,
        real: &[T],
        owners: &mut [Option<&'v T>],
        visited: &mut BTreeSet<usize>,
        compare: &impl Fn(&mut Comparison<'_>, &T, &T),
    ) -> bool {
        let mut candidates = Vec::from_iter(0..real.len());
        candidates.sort_by_key(|at| owners[*at].is_some());
        let found = candidates.into_iter().find(|&at| {
            self.fits(|attempt| {
                compare(attempt, wanted, &real[at]);
                if let Some(owner) = owners[at]
                    && attempt.differences.is_empty()
                    && !(visited.insert(at)
                        && attempt.assign(owner, real, owners, visited, compare))
                {
                    attempt.note("claimed by another element".to_owned());
                }
            })
        });
        found.inspect(|at| owners[*at] = Some(wanted)).is_some()
    }

    fn http(&mut self, recorded: &[String], real: &http::Answer) {
        let body_at = recorded.iter().position(String::is_empty);
        let head = &recorded[..body_at.unwrap_or(recorded.len())];
        let body = body_at.map_or(String::new(), |at| recorded[at + 1..].join("\n"));
        let status = head.first().map_or("", String::as_str);
        if real.status.to_string() != status {
            let got = real.status;
            let said = real.text();
            self.note(format!("status: expected {status}, got {got} {said:?}"));
        }
        if self.modes.status || is_of_another_decoder(&body) {
            return;
        }
        let mut is_json = false;
        for line in head.iter().skip(1) {
            let (name, value) = line
                .split_once(": ")
                .unwrap_or((line.trim_end_matches(':'), ""));
            is_json |= name == "Content-Type" && value.contains("json");
            let named = real
                .headers
                .iter()
                .filter(|(real, _)| real.eq_ignore_ascii_case(name));
            let values: Vec<&str> = named.map(|(_, value)| value.as_str()).collect();
            if values.is_empty() {
                self.note(format!("header {name}: missing, expected {value}"))
            } else {
                self.text(&format!("header {name}"), value, &values.join(", "))
            }
        }
        // A recorded answer without a body allows any text, which has no types.
        if self.modes.types && body.is_empty() {
            return;
        }
        let real = real.text();
        if is_json && let Ok(recorded) = serde_json::from_str::<Value>(&body) {
            match serde_json::from_str::<Value>(&real) {
                Ok(real) => self.json("body", &recorded, &real),
                Err(_) => self.note(format!("body: expected JSON, got {real:?}")),
            }
            return;
        }
        self.text("body", &body, real.strip_suffix('\n').unwrap_or(&real));
    }

    fn cli(&mut self, recorded: &[String], exit: i32, out: &str, err: &str) {
        let first = recorded.first().map_or("", String::as_str);
        if first != format!("exit {exit}") {
            let said = format!("{out}{err}");
            self.note(format!(
                "expected {first}, got exit {exit} {:?}",
                said.trim_end()
            ));
        }
        if self.modes.status || recorded.iter().any(|line| is_of_another_decoder(line)) {
            return;
        }
        for (name, text) in [("out", out), ("err", err)] {
            let expected = recorded.iter();
            let expected = expected.filter_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            self.lines(name, cleaned(expected), &cleaned(text.lines()));
        }
    }

    /// Compares line by line. A recorded `...` stands for all that follows.
    fn lines(&mut self, name: &str, mut expected: Vec<String>, found: &[String]) {
        if self.modes.sorted {
            return self.set(name, &expected, found);
        }
        let is_cut = expected.pop_if(|line| line == "...").is_some();
        for number in 0..expected.len().max(found.len()) {
            let at = format!("{name} line {}", number + 1);
            match (expected.get(number), found.get(number)) {
                (Some(expected), Some(found)) => self.text(&at, expected, found),
                (Some(expected), None) => self.note(format!("{at}: missing, {expected:?}")),
                (None, Some(found)) if !is_cut => {
                    self.note(format!("{at}: not recorded, {found:?}"));
                }
                _ => break,
            }
        }
    }

    /// Compares lines in any order.
    fn set<T: AsRef<str> + Debug>(&mut self, name: &str, recorded: &[T], real: &[T]) {
        let (missing, free) = self.claim(recorded, real, |attempt, recorded, real| {
            attempt.text(name, recorded.as_ref(), real.as_ref());
        });
        missing
            .iter()
            .for_each(|line| self.note(format!("{name}: missing {line:?}")));
        free.iter()
            .for_each(|line| self.note(format!("{name}: not recorded {line:?}")));
    }

    fn dns(&mut self, recorded: &[String], real: &[String]) {
        let (head, sections) = dns_sections(recorded);
        let (real_head, real_sections) = dns_sections(real);
        if self.modes.status {
            if head.first() != real_head.first() {
                let expected = head.first();
                let got = real_head.first();
                self.note(format!("expected {expected:?}, got {got:?}"));
            }
            return;
        }
        for line in head.iter().filter(|line| !real_head.contains(line)) {
            self.note(format!("{line:?} is missing, got {real_head:?}"));
        }
        for line in real_head.iter().filter(|line| !head.contains(line)) {
            self.note(format!("{line:?} is not recorded"));
        }
        for (title, records) in &sections {
            let name = title.split(' ').next().unwrap_or(title);
            let mut found = real_sections.iter();
            let Some((real_title, real_records)) = found.find(|(title, _)| title.starts_with(name))
            else {
                self.note(format!("section {name}: missing"));
                continue;
            };
            if title != real_title {
                self.note(format!("expected {title:?}, got {real_title:?}"));
            }
            if !self.modes.types || name == "question" {
                self.set(name, records, real_records);
            }
        }
    }

    /// The order of keys is free, that of lists is not. Null, an empty list, an absent key and an
    /// empty text all differ.
    fn json(&mut self, at: &str, recorded: &Value, real: &Value) {
        match (recorded, real) {
            (Value::String(recorded), _) => self.json_text(at, recorded, real),
            (Value::Object(recorded), Value::Object(real)) => self.object(at, recorded, real),
            (Value::Array(recorded), Value::Array(real)) => self.list(at, recorded, real),
            _ if recorded == real => {}
            // `1` and `1.0` are one value.
            (Value::Number(a), Value::Number(b))
                if (a.is_f64() || b.is_f64()) && a.as_f64() == b.as_f64() => {}
            _ => self.note(format!(
                "{at}: expected {}, got {}",
                short(recorded),
                short(real)
            )),
        }
    }

    fn json_text(&mut self, at: &str, recorded: &str, real: &Value) {
        let recorded_type = if at.ends_with(DEVIATION) {
            "<float>"
        } else {
            recorded
        };
        if self.modes.types
            && let Some(fits) = fits_type(recorded_type, real)
        {
            if !fits {
                self.note(format!("{at}: expected {recorded}, got {}", short(real)));
            }
            return;
        }
        // A placeholder is a string even if the value is a number, as every index is.
        let begins = |starts: &[&str]| starts.iter().any(|start| recorded.starts_with(start));
        let is_index = is_placeholder(recorded) && begins(&["<i"]);
        let may_be_number = is_placeholder(recorded) && !begins(&["<uuid", "<time", "1."]);
        match real {
            Value::String(real) if !is_index => self.text(at, recorded, real),
            Value::Number(real) if may_be_number => self.text(at, recorded, &real.to_string()),
            _ => self.note(format!("{at}: expected {recorded:?}, got {}", short(real))),
        }
    }

    fn object(&mut self, at: &str, recorded: &Map<String, Value>, real: &Map<String, Value>) {
        let mut seen = Vec::new();
        for (key, value) in recorded {
            // A key may contain a placeholder. It stands for any matching key that is still free.
            let unclaimed = || {
                real.keys()
                    .filter(|candidate| !recorded.contains_key(*candidate))
            };
            let found = real.get_key_value(key).or_else(|| {
                let fits = |real: &&String| pattern::matches(key, real, self.bindings).is_ok();
                real.get_key_value(unclaimed().find(fits)?)
            });
            match found {
                Some((real_key, real_value)) => {
                    seen.push(real_key);
                    self.json(&format!("{at}.{real_key}"), value, real_value);
                }
                None => self.note(format!("{at}.{key}: missing")),
            }
        }
        for (key, value) in real.iter().filter(|(key, _)| !seen.contains(key)) {
            let at = format!("{at}.{key}");
            if !(at.ends_with(NEWER_COUNT) && *value == 0) {
                self.note(format!("{at}: not recorded, got {}", short(value)));
            }
        }
    }

    fn list(&mut self, at: &str, recorded: &[Value], real: &[Value]) {
        if self.modes.types {
            // The recording has only the first element, if there was one.
            return match (recorded.first(), real.first()) {
                (Some(recorded), Some(real)) => self.json(&format!("{at}[0]"), recorded, real),
                (None, None) => {}
                (Some(_), None) => self.note(format!("{at}: expected elements, got []")),
                (None, Some(_)) => self.note(format!("{at}: expected [], got elements")),
            };
        }
        if recorded.len() != real.len() {
            let expected = recorded.len();
            let got = real.len();
            self.note(format!("{at}: expected {expected} elements, got {got}"));
        } else if self.modes.sorted {
            // The order is random.
            let (missing, free) = self.claim(recorded, real, |attempt, recorded, real| {
                attempt.json(at, recorded, real);
            });
            for element in missing {
                let differences = free.iter().map(|real| {
                    let modes = self.modes;
                    let mut bindings = self.bindings.clone();
                    let differences = Vec::new();
                    let mut attempt = Comparison {
                        modes,
                        bindings: &mut bindings,
                        differences,
                    };
                    attempt.json(at, element, real);
                    attempt.differences
                });
                let of_nearest = differences.min_by_key(Vec::len).unwrap_or_default();
                self.differences.extend(of_nearest);
            }
            return;
        }
        for (number, (recorded, real)) in recorded.iter().zip(real).enumerate() {
            self.json(&format!("{at}[{number}]"), recorded, real);
        }
    }
}

type Sections<'a> = Vec<(&'a str, Vec<&'a str>)>;

/// The lines before the first section, and each section's title with its indented lines.
fn dns_sections(lines: &[String]) -> (Vec<&str>, Sections<'_>) {
    let mut head = Vec::new();
    let mut sections: Sections<'_> = Vec::new();
    for line in lines {
        let first = line.split(' ').next().unwrap_or_default();
        if ["question", "answer", "authority", "additional"].contains(&first) {
            sections.push((line, Vec::new()));
        } else if let (Some((_, records)), true) = (sections.last_mut(), line.starts_with(' ')) {
            records.push(line.trim());
        } else {
            head.push(line.as_str());
        }
    }
    (head, sections)
}

/// The error texts of Go's decoder differ from ours.
fn is_of_another_decoder(text: &str) -> bool {
    ["json: ", "strconv.", "Go struct field"]
        .iter()
        .any(|mark| text.contains(mark))
}

/// Lines without the empty ones at the end. The width of ids moves columns, so a run of blanks
/// counts as one, and none at the ends.
fn cleaned<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let one_blank = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut lines: Vec<String> = lines.map(one_blank).collect();
    while lines.pop_if(|line| line.is_empty()).is_some() {}
    lines
}

/// Whether a value has the recorded type; none if the text does not name a type.
fn fits_type(name: &str, real: &Value) -> Option<bool> {
    Some(match name {
        "<string>" => real.is_string(),
        "<bool>" => real.is_boolean(),
        "<int>" => real.is_u64() || real.is_i64(),
        // JSON prints a whole float without its point.
        "<float>" => real.is_number(),
        _ => return None,
    })
}

/// A value on one line, shortened if it is long.
fn short(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(SHORT_CHARS_MAX) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text,
    }
}

const NO_CONNECTION: &str = "no connection";
/// Enough of a value to recognise it in a line of a report.
const SHORT_CHARS_MAX: usize = 120;
