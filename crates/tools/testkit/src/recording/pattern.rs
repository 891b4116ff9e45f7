//! Matches a recorded text with placeholders against a real one, and stores the values of the
//! placeholders of one file. The rules are described in transcripts/README.md.
//! Invariant: a greater number is a greater index, equal numbers are equal values, different
//! numbers of a kind are different values. A value from a wrong answer counts only until a later
//! answer has another, so that one error is not reported repeatedly.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

use regex::{Captures, Regex, escape};

/// The known values of a file, by their placeholders.
#[derive(Debug, Clone, Default)]
pub struct Bindings {
    /// From correct answers.
    known: BTreeMap<String, String>,
    /// From the present answer.
    new: BTreeMap<String, String>,
    /// From wrong answers.
    doubted: BTreeMap<String, String>,
    /// Ports of the agent by their names in the configuration.
    pub ports: BTreeMap<&'static str, u16>,
}

impl Bindings {
    /// Ends the comparison of one answer. It keeps the new values, permanently if the answer was
    /// correct.
    pub fn end_answer(&mut self, was_equal: bool) {
        let kept = if was_equal {
            &mut self.known
        } else {
            &mut self.doubted
        };
        kept.append(&mut self.new);
    }

    /// Inserts known values into a request. Unknown ones stay placeholders, and the list names
    /// them.
    pub fn fill(&self, text: &str) -> (String, Vec<String>) {
        let mut unknown = Vec::new();
        let filled = PLACEHOLDER.replace_all(text, |found: &Captures<'_>| {
            let name = &found[0];
            let value = self
                .known
                .get(name)
                .or_else(|| self.doubted.get(name))
                .cloned();
            value.or_else(|| self.port(name)).unwrap_or_else(|| {
                unknown.push(name.to_owned());
                name.to_owned()
            })
        });
        (filled.into_owned(), unknown)
    }

    /// Stores the value of a placeholder, or compares it with the known one.
    fn bind(&mut self, name: &str, value: &str) -> Result<(), String> {
        if name.starts_with("<port-") {
            return match self.port(name) {
                Some(port) if port == value => Ok(()),
                port => Err(format!("expected {name} ({port:?}), got {value}")),
            };
        }
        let index = |value: &str| value.parse::<u64>().unwrap_or_default();
        if name.starts_with("<i") && index(value) <= 1 {
            return Err(format!("expected {name}, got {value}"));
        }
        let Some((kind, number)) = numbered(name) else {
            return Ok(());
        };
        for (other, bound) in self.known.iter().chain(&self.new) {
            if other == name && bound != value {
                return Err(format!("{name} was {bound}, now {value}"));
            }
            let Some((_, other_number)) = numbered(other).filter(|(other, _)| *other == kind)
            else {
                continue;
            };
            if kind != "i" && other != name && bound == value {
                return Err(format!("{name} is the same as {other}: {value}"));
            }
            if kind == "i" && other_number.cmp(&number) != index(bound).cmp(&index(value)) {
                let relation = if other_number < number {
                    "above"
                } else {
                    "below"
                };
                return Err(format!(
                    "{name} = {value} must be {relation} {other} = {bound}"
                ));
            }
        }
        self.new.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    fn port(&self, name: &str) -> Option<String> {
        let name = name
            .strip_prefix("<port-")?
            .strip_suffix('>')?
            .replace('-', "_");
        self.ports.get(name.as_str()).map(u16::to_string)
    }
}

/// The kind and the number of `<uuid-2>`, `<hash-2>` or `<i2>`.
fn numbered(name: &str) -> Option<(&str, u32)> {
    let name = name.strip_prefix('<')?.strip_suffix('>')?;
    let kind = name.trim_end_matches(|c: char| c.is_ascii_digit());
    Some((kind, name[kind.len()..].parse().ok()?))
}

/// Whether the whole text is one placeholder.
pub fn is_placeholder(text: &str) -> bool {
    PLACEHOLDER
        .find(text)
        .is_some_and(|found| found.len() == text.len())
}

/// Matches a recorded text against a real one and stores the values of its placeholders. Each value
/// is as short as the text after it allows.
pub fn matches(recorded: &str, real: &str, bindings: &mut Bindings) -> Result<(), String> {
    // This placeholder hides the rest of the text, which may be empty: a release has no
    // `prerelease`, and no build here has a `version_metadata`.
    let before = recorded.strip_suffix("<value>").map(str::trim_end);
    if recorded == real || before.is_some_and(|before| !before.is_empty() && before == real) {
        return Ok(());
    }
    let mut expression = r"(?s)\A".to_owned();
    let mut names = Vec::new();
    let mut end = 0;
    for found in PLACEHOLDER.find_iter(recorded) {
        let literal = escape(&recorded[end..found.start()]);
        expression.push_str(&format!("{literal}({})", allowed(found.as_str())));
        names.push(found.as_str());
        end = found.end();
    }
    expression.push_str(&format!(r"{}\z", escape(&recorded[end..])));
    let difference = || format!("expected {recorded:?}, got {real:?}");
    if names.is_empty() {
        return Err(difference());
    }
    let expression = compiled(&expression).map_err(|error| error.to_string())?;
    let found = expression.captures(real).ok_or_else(difference)?;
    for (at, name) in names.into_iter().enumerate() {
        let value = found.get(at + 1).map_or("", |value| value.as_str());
        bindings.bind(name, value)?;
    }
    Ok(())
}

/// Compiles each expression once. Thousands of texts, such as `<i1>` and `<i2>`, share a few.
fn compiled(expression: &str) -> Result<Rc<Regex>, regex::Error> {
    thread_local! {
        static COMPILED: RefCell<BTreeMap<String, Rc<Regex>>> =
            const { RefCell::new(BTreeMap::new()) };
    }
    COMPILED.with_borrow_mut(|known| {
        if let Some(regex) = known.get(expression) {
            return Ok(Rc::clone(regex));
        }
        let regex = Rc::new(Regex::new(expression)?);
        known.insert(expression.to_owned(), Rc::clone(&regex));
        Ok(regex)
    })
}

/// The possible values of a placeholder.
fn allowed(name: &str) -> &'static str {
    match name
        .trim_matches(['<', '>'])
        .trim_end_matches(|c: char| c.is_ascii_digit())
    {
        "uuid-" => "[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}",
        "hash-" | "host" | "snapshot" => r"\S+?",
        // In the format of the API (`2024-05-06T07:08:09Z`) or of Go.
        "time" => r"[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:.*?\S",
        // A number of the command line with its unit, or numbers joined by dots.
        "n" => r"[0-9]+?(?:\.[0-9]+?)*?(?:[mµ]?s|[KM]?B)??",
        "value" | "duration" => ".+?",
        // Indexes, ages, serials and ports.
        _ if name.starts_with('<') => "[0-9]+?",
        // The recorded version, which differs from Tribune's.
        _ => r"[0-9]+\.[0-9]+\.[0-9]+(?:-[0-9A-Za-z.-]*?)?",
    }
}

#[expect(clippy::expect_used, reason = "a test reads it")]
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| {
    let names = "i[0-9]+|index|age|serial|port|port-[a-z_-]+|uuid-[0-9]+|hash-[0-9]+|host|snapshot|\
                 time|n|value|duration";
    Regex::new(&format!(r"<(?:{names})>|1\.23\.0(?:-?dev)?")).expect("an expression")
});

#[cfg(test)]
mod tests {
    use super::*;

    fn check(recorded: &str, real: &str, expected: Result<(), &str>) {
        let mut bindings = Bindings::default();
        bindings.ports.insert("http", 8500);
        let found = matches(recorded, real, &mut bindings);
        match (found, expected) {
            (Ok(()), Ok(())) => {}
            (Err(found), Err(part)) => assert!(found.contains(part), "{found}"),
            (found, expected) => panic!("{recorded} {real}: {found:?}, expected {expected:?}"),
        }
    }

    #[test]
    fn placeholders_match_their_values() {
        let uuid = "11111111-2222-3333-4444-555555555555";
        check("plain", "plain", Ok(()));
        check("plain", "plane", Err("expected \"plain\""));
        check("a <i1> b <i2>", "a 12 b 13", Ok(()));
        check("a <i2> b <i1>", "a 12 b 13", Err("must be"));
        check("a <i1> b <i1>", "a 12 b 13", Err("was 12, now 13"));
        check("<index>", "1", Err("expected"));
        check("id <uuid-1>.", &format!("id {uuid}."), Ok(()));
        check("id <uuid-1>.", "id 1111.", Err("expected"));
        check(
            "<uuid-1> <uuid-2>",
            &format!("{uuid} {uuid}"),
            Err("the same as"),
        );
        check("127.0.0.1:<port-http>", "127.0.0.1:8500", Ok(()));
        check(
            "127.0.0.1:<port-http>",
            "127.0.0.1:8501",
            Err("<port-http> (Some(\"8500\"))"),
        );
        check("<time> x", "2024-05-06T07:08:09.1Z x", Ok(()));
        check("<time>", "yesterday", Err("expected"));
        check("Consul v1.23.0-dev", "Consul v2.1.0", Ok(()));
        check("Consul v1.23.0", "Consul v2", Err("expected"));
        check("<n> <n>", "0s 5.5KB", Ok(()));
        check("<n>:<n>", "127.0.0.1:80", Ok(()));
        check("members = <value>", "members = 1 of 2", Ok(()));
        check("prerelease = <value>", "prerelease =", Ok(()));
        check("prerelease = <value>", "prerelease", Err("expected"));
        check("No cluster leader<value>", "No cluster leader: why", Ok(()));
        check("No cluster leader<value>", "No cluster leader", Ok(()));
        check("<subcommand> [<args>]", "<subcommand> [<args>]", Ok(()));
    }

    proptest::proptest! {
        #[test]
        fn a_text_without_known_values_is_sent_as_it_is(
            text in "(<i1>|<uuid-2>|<|>|i|1\\.23\\.0|[a-zé ])*",
        ) {
            proptest::prop_assert_eq!(Bindings::default().fill(&text).0, text);
        }
    }
}
