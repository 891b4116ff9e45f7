//! Writes the Markdown of the page. A key that a text names in backticks becomes a link.

use std::collections::{BTreeMap, BTreeSet};

use tribune_testkit::reference::{Details, anchor, assemble_page, table_of_contents};

use super::entries::{self, Entry};
use super::topics::{TOPICS, subject_of};
use crate::keys_and_defaults::{Guard, Row, rows};
use crate::type_check::advice::REMOVED_KEYS;

pub const INTRODUCTION: &str = include_str!("introduction.md");

const DEPRECATED_TITLE: &str = "Deprecated keys";
const IGNORED_TITLE: &str = "Ignored keys";
const REFUSED_TITLE: &str = "Refused keys";

/// The keys that `validation` refuses although they are not security settings.
const SEGMENT_KEYS: [&str; 2] = ["segment", "segments"];

/// Returns the whole page.
pub fn generate() -> String {
    let entries = entries::all();
    let links = Links {
        keys: entries.iter().map(|entry| entry.key).collect(),
        details: Details::load(),
    };

    let topic_titles = TOPICS.iter().map(|topic| topic.title);
    let titles = topic_titles.chain([DEPRECATED_TITLE, IGNORED_TITLE, REFUSED_TITLE]);
    let mut paragraphs = vec![
        INTRODUCTION.to_owned(),
        "## Topics".to_owned(),
        table_of_contents(titles),
    ];
    paragraphs.extend(topic_sections(&entries, &links));
    paragraphs.extend(deprecated_section(&links));
    paragraphs.extend(ignored_section());
    paragraphs.extend(refused_section(&links));
    let source = "keys_and_defaults/ and reference/ in crates/agent/config/src";
    assemble_page(source, &paragraphs)
}

/// The places that the page can link to.
struct Links {
    /// The keys that have an entry.
    keys: BTreeSet<&'static str>,
    details: Details,
}

impl Links {
    /// Turns the keys in backticks into links. If `text` describes a key, that key is its `owner`.
    /// The owner is not linked, and the other keys of its block may be named without the block.
    fn add_to(&self, text: &str, owner: Option<&str>) -> String {
        let parts: Vec<&str> = text.split('`').collect();
        let mut linked = Vec::new();
        // The parts alternate between prose and code.
        for pair in parts.chunks(2) {
            match pair {
                // Code after `[` is already the text of a link, and links cannot be nested.
                [prose, code] if prose.ends_with('[') => linked.push(format!("{prose}`{code}`")),
                [prose, code] => linked.push(format!("{prose}{}", self.code_span(code, owner))),
                last => linked.push(last.concat()),
            }
        }
        linked.concat()
    }

    fn code_span(&self, code: &str, owner: Option<&str>) -> String {
        let sibling = match owner.and_then(|key| key.rsplit_once('.')) {
            Some((block, _)) => format!("{block}.{code}"),
            None => code.to_owned(),
        };
        let target = [sibling.as_str(), code]
            .into_iter()
            .find(|key| Some(*key) != owner && self.keys.contains(*key));
        match target {
            Some(key) => format!("[`{code}`](#{})", anchor(key)),
            None => format!("`{code}`"),
        }
    }
}

fn topic_sections(entries: &[Entry], links: &Links) -> Vec<String> {
    let mut by_subject: BTreeMap<&str, Vec<&Entry>> = BTreeMap::new();
    for entry in entries {
        let Some(subject) = subject_of(entry.key) else {
            panic!("add {} to a topic in reference/topics.rs", entry.key);
        };
        by_subject.entry(subject).or_default().push(entry);
    }

    let mut paragraphs = Vec::new();
    for topic in TOPICS {
        paragraphs.push(format!("## {}", topic.title));
        for subject in topic.subjects() {
            let Some(entries) = by_subject.remove(subject) else {
                panic!("reference/topics.rs lists {subject} twice, or it is not a key");
            };
            for entry in entries {
                paragraphs.extend(entry_paragraphs(entry, links));
            }
        }
    }
    paragraphs
}

fn entry_paragraphs(entry: &Entry, links: &Links) -> Vec<String> {
    let owner = Some(entry.key);
    let facts: Vec<String> = entry
        .facts
        .iter()
        .map(|(label, value)| format!("**{label}:** {}", links.add_to(value, owner)))
        .collect();
    let mut paragraphs = vec![
        format!("### `{}`", entry.key),
        links.add_to(entry.doc, owner),
        facts.join(" · "),
    ];
    paragraphs.extend(links.details.links(entry.key));
    paragraphs
}

fn deprecated_section(links: &Links) -> [String; 3] {
    let mut table = vec!["| Deprecated key | Use instead |\n|---|---|".to_owned()];
    for row in rows() {
        let Some(new_key) = row.alias_of else {
            continue;
        };
        let replacement = match row.implies {
            Some(implied) => format!("`{new_key}`, and turn on `{implied}`"),
            None => format!("`{new_key}`"),
        };
        let replacement = links.add_to(&replacement, Some(row.key));
        table.push(format!("| {} | {replacement} |", key_with_flag(row)));
    }
    [
        format!("## {DEPRECATED_TITLE}"),
        "These older names still work, with a warning. If you set both names, the new one wins, \
         except that lists are joined."
            .to_owned(),
        table.join("\n"),
    ]
}

fn ignored_section() -> [String; 3] {
    let is_ignored = |row: &&Row| !row.used && row.alias_of.is_none() && !is_refused(row);
    [
        format!("## {IGNORED_TITLE}"),
        "The agent accepts these keys so that files written for Consul keep working, but they have \
         no effect. If you change one from its default, the agent and `tribune validate` warn you."
            .to_owned(),
        list_by_reason(rows().filter(is_ignored)),
    ]
}

fn refused_section(links: &Links) -> [String; 5] {
    let refused = list_by_reason(rows().filter(|row| is_refused(row)));
    let mut table = vec!["| Removed key | What to do |\n|---|---|".to_owned()];
    for (key, advice) in REMOVED_KEYS {
        table.push(format!("| `{key}` | {advice} |"));
    }
    [
        format!("## {REFUSED_TITLE}"),
        "The agent does not start if one of these keys is turned on.".to_owned(),
        links.add_to(&refused, None),
        "The following keys were removed from Consul long ago, and are errors in Tribune too."
            .to_owned(),
        table.join("\n"),
    ]
}

fn is_refused(row: &Row) -> bool {
    matches!(row.guard, Guard::Refused(_)) || SEGMENT_KEYS.contains(&row.key)
}

/// Returns a list with one item for each reason that the rows give, and their keys below it.
fn list_by_reason(rows: impl Iterator<Item = &'static Row>) -> String {
    let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for row in rows {
        let keys = by_reason.entry(row.doc).or_default();
        keys.push(key_with_flag(row));
    }
    let items: Vec<String> = by_reason
        .iter()
        .map(|(reason, keys)| format!("- {reason}\n  - {}", keys.join(", ")))
        .collect();
    items.join("\n")
}

fn key_with_flag(row: &Row) -> String {
    match row.flag {
        Some(flag) => format!("`{}` (`-{flag}`)", row.key),
        None => format!("`{}`", row.key),
    }
}
