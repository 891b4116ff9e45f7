//! Support for the tests that generate the pages in `docs/reference` from the code.
//!
//! A test builds its page with `assemble_page`, and passes it to `assert_up_to_date`. Explanations
//! that are too long for an entry are written by hand in `docs/reference/details`, and `Details`
//! finds the sections that an entry should link to.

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

/// Joins headings, paragraphs, lists and tables into a Markdown page, and skips empty blocks.
///
/// The page starts with a comment that tells an editor to change `source` instead, which is a place
/// in the repository.
pub fn assemble_page(source: &str, blocks: &[String]) -> String {
    let notice = format!(
        "<!-- Generated from {source}. Edit that, and run `{UPDATE_VARIABLE}=1 cargo test \
         reference`. -->"
    );
    let blocks: Vec<&str> = blocks
        .iter()
        .map(|block| block.trim_end())
        .filter(|block| !block.is_empty())
        .collect();
    // A block may come from a file that Git has checked out with Windows line ends.
    let text = blocks.join("\n\n").replace("\r\n", "\n");
    format!("{notice}\n\n{text}\n")
}

/// Returns a list of links to the headings on the same page that have these titles.
pub fn table_of_contents<'a>(titles: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<String> = titles
        .into_iter()
        .map(|title| format!("- [{title}](#{})", anchor(title)))
        .collect();
    items.join("\n")
}

/// Checks that the descriptions in `source` cover exactly the names that the program has.
///
/// # Panics
/// If a name has no description, or if a described name does not exist.
pub fn assert_same_names(source: &str, described: &BTreeSet<String>, actual: &BTreeSet<String>) {
    let missing: Vec<&String> = actual.difference(described).collect();
    let obsolete: Vec<&String> = described.difference(actual).collect();
    assert!(
        missing.is_empty() && obsolete.is_empty(),
        "in {source}, add {missing:?} and remove {obsolete:?}"
    );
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
    fn a_page_has_one_empty_line_between_its_blocks() {
        let blocks = [
            "# Title\r\n\r\nText.\r\n".to_owned(),
            String::new(),
            table_of_contents(["Access control", "DNS"]),
        ];
        let page = assemble_page("a folder", &blocks);

        let (notice, text) = page.split_once("\n\n").unwrap();
        assert!(notice.starts_with("<!-- Generated from a folder."));
        let expected = "# Title\n\nText.\n\n- [Access control](#access-control)\n- [DNS](#dns)\n";
        assert_eq!(text, expected);
    }

    #[test]
    #[should_panic(expected = r#"in a folder, add ["new"] and remove ["old"]"#)]
    fn different_names_are_reported_with_the_correction() {
        let described = BTreeSet::from(["kept".to_owned(), "old".to_owned()]);
        let actual = BTreeSet::from(["kept".to_owned(), "new".to_owned()]);
        assert_same_names("a folder", &described, &actual);
    }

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
