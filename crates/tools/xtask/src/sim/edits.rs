//! The planted bugs, which prove that the rules can find bugs.
//!
//! The production code knows nothing of them. `planted-bugs.txt` has each one as edits. A copy
//! of the sources gets all edits, so that one build serves all bugs, and a variable of the
//! environment switches one of them on.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// Names the bug that is switched on, in a simulator that was built with the edits.
pub const VARIABLE: &str = "TRIBUNE_PLANTED_BUG";

pub const BUGS: &str = include_str!("../../../sim/planted-bugs.txt");
/// Edits of the same form that switch off the guards of access control.
pub const GUARDS: &str = include_str!("../../../sim/guards.txt");

/// An entry of a list.
pub struct Bug {
    pub name: &'static str,
    /// The arguments of the simulator for the worlds that show it.
    pub scenario: Vec<&'static str>,
    text: &'static str,
}

impl Bug {
    /// The kind of world that shows the bug. Entries of `guards.txt` have none.
    pub fn world(&self) -> Option<&'static str> {
        let option_index = self.scenario.iter().position(|word| *word == "--world")?;
        self.scenario.get(option_index + 1).copied()
    }
}

pub fn entries(list: &'static str) -> impl Iterator<Item = Bug> {
    list.split("\n=== ").skip(1).map(|text| {
        let mut words = text.lines().next().unwrap_or_default().split_whitespace();
        Bug {
            name: words.next().unwrap_or_default(),
            scenario: words.collect(),
            text,
        }
    })
}

#[derive(Debug)]
struct Edit {
    file: &'static str,
    old: &'static str,
    new: String,
}

fn edits(text: &'static str) -> Option<Vec<Edit>> {
    let mut file = "";
    let mut edits = Vec::new();
    for line in text.lines() {
        match line.split_at_checked(2) {
            Some(("@ ", path)) => file = path,
            Some(("- ", old)) => edits.push(Edit {
                file,
                old,
                new: String::new(),
            }),
            Some(("+ ", new)) => edits.last_mut()?.new.extend([new, "\n"]),
            _ => {}
        }
    }
    (!edits.is_empty()).then_some(edits)
}

/// The files of this folder of crates that the bugs change, with their new texts.
///
/// # Errors
/// If the text to replace is not exactly once in its file.
pub fn edited_files(crates: &Path, list: &'static str) -> Result<BTreeMap<&'static str, String>> {
    let mut files = BTreeMap::new();
    for Bug { name, text, .. } in entries(list) {
        let is_on = format!(
            "bool::from({{ static IS_ON: std::sync::OnceLock<bool> = std::sync::OnceLock::new(); \
             *IS_ON.get_or_init(|| std::env::var({VARIABLE:?}).as_deref() == Ok({name:?})) }})"
        );
        for Edit { file, old, new } in edits(text).context(name)? {
            let read = || std::fs::read_to_string(crates.join(file)).context(file);
            let text: String = files.remove(file).map_or_else(read, Ok)?;
            let count = text.matches(old).count();
            ensure!(
                count == 1,
                "{file} has `{old}` {count} times: adapt the edit of {name}"
            );
            files.insert(
                file,
                text.replace(old, &new.replace("$ON", &is_on).replace("$OLD", old)),
            );
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_planted_bug_names_its_world() {
        for bug in entries(BUGS) {
            assert!(bug.world().is_some(), "{} has no --world", bug.name);
        }
        let bug = entries("\n=== lost-root --hours 1 --world roots --ops 5")
            .next()
            .unwrap();
        assert_eq!(bug.world(), Some("roots"));
    }

    #[test]
    fn each_edit_has_one_place_in_the_sources() {
        for list in [BUGS, GUARDS] {
            let files = edited_files(&crate::workspace::root().join("crates"), list).unwrap();
            for Bug { name, .. } in entries(list) {
                assert!(
                    files.values().any(|text| text.contains(name)),
                    "nothing switches {name} on"
                );
            }
        }
    }
}
