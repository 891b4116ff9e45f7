//! The planted bugs, which prove that the rules can find bugs.
//!
//! The production code knows nothing of them. `planted-bugs.txt` has each one as edits. A copy
//! of the sources gets all edits, so that one build serves all bugs, and a variable of the
//! environment switches one of them on.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::workload::{Workload, WorldName};

/// Names the bug that is switched on, in a simulator that was built with the edits.
pub const VARIABLE: &str = "TRIBUNE_PLANTED_BUG";

pub const BUGS: &str = include_str!("../planted-bugs.txt");
/// Edits of the same form that switch off the guards of access control.
pub const GUARDS: &str = include_str!("../guards.txt");

/// The name and the text of each entry of a list.
pub fn entries(list: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    list.split("\n=== ").skip(1).map(|text| (text.split_whitespace().next().unwrap_or(""), text))
}

/// A planted bug.
#[derive(Debug)]
pub struct Bug {
    /// The name on the command line.
    pub name: &'static str,
    /// The kind of world that shows it.
    pub world: WorldName,
    search: Search,
}

/// The worlds that show a bug.
#[derive(Debug)]
enum Search {
    Usual,
    /// Only the end or the beginning of a world does.
    Short,
    /// Only clusters with few writes do: a server whose log is behind cannot win elections.
    Quiet,
}

#[derive(Debug)]
struct Edit {
    file: &'static str,
    old: &'static str,
    new: String,
}

impl Bug {
    /// All planted bugs.
    ///
    /// # Errors
    /// If their list has a mistake.
    pub fn all() -> Result<Vec<Bug>> {
        entries(BUGS)
            .map(|(_, text)| Bug::parse(text).with_context(|| format!("no planted bug: {text}")))
            .collect()
    }

    fn parse(text: &'static str) -> Option<Bug> {
        let mut words = text.lines().next()?.split(' ');
        let (name, world) = (words.next()?, WorldName::named(words.next()?)?);
        let search = match words.next() {
            None => Search::Usual,
            Some("short") => Search::Short,
            Some("quiet") => Search::Quiet,
            Some(_) => return None,
        };
        Some(Bug { name, world, search })
    }

    /// The bug with this name.
    ///
    /// # Errors
    /// If there is none.
    pub fn named(name: &str) -> Result<Bug> {
        let all = Bug::all()?;
        let names = all.iter().map(|bug| bug.name).collect::<Vec<_>>().join(", ");
        match all.into_iter().find(|bug| bug.name == name) {
            Some(bug) => Ok(bug),
            None => bail!("there is no bug {name:?}; there are {names}"),
        }
    }

    /// The worlds in which to search for it. Short and quiet ones are quick, so there are more.
    pub fn workload(&self, usual: Workload) -> Workload {
        let more = Workload { worlds: usual.worlds * 4, ..usual };
        match self.search {
            Search::Usual => usual,
            Search::Short => more,
            Search::Quiet => {
                Workload { duration: usual.duration * 4, operations: usual.operations / 25, ..more }
            }
        }
    }
}

fn edits(text: &'static str) -> Option<Vec<Edit>> {
    let (mut file, mut edits) = ("", Vec::new());
    for line in text.lines() {
        match line.split_at_checked(2) {
            Some(("@ ", path)) => file = path,
            Some(("- ", old)) => edits.push(Edit { file, old, new: String::new() }),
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
    for (name, text) in entries(list) {
        let is_on = format!(
            "bool::from({{ static IS_ON: std::sync::OnceLock<bool> = std::sync::OnceLock::new(); \
             *IS_ON.get_or_init(|| std::env::var({VARIABLE:?}).as_deref() == Ok({name:?})) }})"
        );
        for Edit { file, old, new } in edits(text).context(name)? {
            let read = || std::fs::read_to_string(crates.join(file)).context(file);
            let text: String = files.remove(file).map_or_else(read, Ok)?;
            let count = text.matches(old).count();
            ensure!(count == 1, "{file} has `{old}` {count} times: adapt the edit of {name}");
            files.insert(file, text.replace(old, &new.replace("$ON", &is_on).replace("$OLD", old)));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_edit_has_one_place_in_the_sources() {
        for list in [BUGS, GUARDS] {
            let files =
                edited_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), list).unwrap();
            for (name, _) in entries(list) {
                assert!(
                    files.values().any(|text| text.contains(name)),
                    "nothing switches {name} on"
                );
            }
        }
    }
}
