//! Support for the tests that generate the pages in `docs/reference` from the code.
//!
//! A test builds the text of its page, and passes it to `assert_up_to_date`. Explanations that are
//! too long for an entry are written by hand in `docs/reference/details`, and `Details` finds the
//! sections that an entry should link to.

#![expect(clippy::panic, reason = "these functions are the assertions of tests")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// If this environment variable is set, the tests write their pages instead of comparing them.
const UPDATE_VARIABLE: &str = "UPDATE_REFERENCE";

/// Returns the path of `docs/reference`.
pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference")
}

/// Returns the first lines of a generated Markdown page, which tell an editor where its text comes
/// from. `source` is a path in the repository.
pub fn notice(source: &str) -> String {
    format!(
        "<!-- Generated from {source}. Edit that, and run `{UPDATE_VARIABLE}=1 cargo test \
         reference`. -->\n\n"
    )
}

/// Compares the file `name` in `docs/reference` with `generated`, or updates the file.
///
/// # Panics
/// If the file is out of date, or cannot be written.
pub fn assert_up_to_date(name: &str, generated: &str) {
    let path = folder().join(name);
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        if let Err(error) = fs::write(&path, generated) {
            panic!("cannot write {}: {error}", path.display());
        }
        return;
    }

    // A missing file is out of date too. Git may have checked the file out with Windows line ends.
    let stored = fs::read_to_string(&path).unwrap_or_default();
    let stored = stored.replace("\r\n", "\n");
    if stored != generated {
        let difference = similar::TextDiff::from_lines(stored.as_str(), generated);
        panic!(
            "docs/reference/{name} is out of date. Run `{UPDATE_VARIABLE}=1 cargo test \
             reference`.\n{}",
            difference.unified_diff()
        );
    }
}

/// Returns the anchor that GitHub and mdBook give to a heading.
pub fn anchor(heading: &str) -> String {
    heading
        .to_lowercase()
        .replace(' ', "-")
        .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
}

/// Checks that every heading of a page can be linked to by its own text.
///
/// # Panics
/// If two headings have the same anchor.
pub fn assert_anchors_are_unique(page: &str) {
    let mut anchors = BTreeSet::new();
    for heading in headings(page) {
        let is_new = anchors.insert(anchor(heading));
        assert!(is_new, "{heading:?} has the anchor of an earlier heading");
    }
}

/// The sections of the pages in `docs/reference/details`.
pub struct Details {
    sections: Vec<Section>,
}

struct Section {
    file_name: String,
    heading: String,
}

impl Details {
    /// Reads the headings of all pages.
    ///
    /// # Panics
    /// If a page cannot be read.
    pub fn load() -> Details {
        match Details::read(&folder().join("details")) {
            Ok(details) => details,
            Err(error) => panic!("cannot read docs/reference/details: {error}"),
        }
    }

    fn read(folder: &Path) -> std::io::Result<Details> {
        let mut file_names = BTreeSet::new();
        for entry in fs::read_dir(folder)? {
            file_names.insert(entry?.file_name().to_string_lossy().into_owned());
        }
        file_names.retain(|name| name.ends_with(".md"));

        let mut sections = Vec::new();
        for file_name in file_names {
            let page = fs::read_to_string(folder.join(&file_name))?;
            sections.extend(headings(&page).map(|heading| Section {
                file_name: file_name.clone(),
                heading: heading.to_owned(),
            }));
        }
        Ok(Details { sections })
    }

    /// Returns a paragraph that links to each section whose heading has `subject` in backticks, or
    /// `None` if there is no such section. A subject is a key such as `retry_join`, a command such
    /// as `tribune leave`, or the path of an endpoint.
    pub fn links(&self, subject: &str) -> Option<String> {
        let quoted = format!("`{subject}`");
        let links: Vec<String> = self
            .sections
            .iter()
            .filter(|section| section.heading.contains(&quoted))
            .map(|Section { file_name, heading }| {
                format!("[{heading}](details/{file_name}#{})", anchor(heading))
            })
            .collect();
        if links.is_empty() {
            return None;
        }
        Some(format!("Details: {}.", links.join("; ")))
    }
}

/// Returns the headings of a Markdown page below its title.
fn headings(page: &str) -> impl Iterator<Item = &str> {
    page.lines()
        .filter(|line| line.starts_with("##"))
        .map(|line| line.trim_start_matches('#').trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_links_to_the_sections_that_name_it() {
        let folder = tempfile::tempdir().unwrap();
        let page = "# `title`\n## Leaving: `tribune leave` and `acl.enabled`\r\n### `tribune kv`\n";
        fs::write(folder.path().join("a.md"), page).unwrap();
        let details = Details::read(folder.path()).unwrap();

        let expected = "Details: [Leaving: `tribune leave` and `acl.enabled`]\
                        (details/a.md#leaving-tribune-leave-and-aclenabled).";
        assert_eq!(details.links("tribune leave").unwrap(), expected);
        assert_eq!(details.links("acl.enabled").unwrap(), expected);
        assert_eq!(details.links("tribune kv get"), None);
        assert_eq!(details.links("title"), None);
    }
}
