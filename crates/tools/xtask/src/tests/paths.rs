//! The source files that the docs name exist.

use std::path::{Path, PathBuf};

use crate::workspace::root;

pub(super) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder)
        .expect("a folder")
        .map(|entry| entry.expect("an entry").path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
fn every_source_file_in_the_docs_exists() {
    // The docs leave out `crates/` and `src/` where that is clear.
    let short = |path: &str| format!("/{path}").replace("/src/", "/");
    let sources = ["crates", "examples", "frozen"].map(|name| root().join(name));
    let sources = sources
        .iter()
        .filter(|folder| folder.is_dir())
        .flat_map(|folder| files_below(folder));
    let sources: Vec<_> = sources.map(|path| short(&path.to_string_lossy())).collect();
    let mut pages = files_below(&root().join("docs"));
    pages.extend(["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(|name| root().join(name)));
    let mut missing = Vec::new();
    for page in pages
        .iter()
        .filter(|page| page.extension().is_some_and(|ending| ending == "md"))
    {
        let text = std::fs::read_to_string(page).unwrap();
        let names = text
            .split('`')
            .filter(|name| name.ends_with(".rs") && name.contains('/'));
        for name in names.filter(|name| !name.contains([' ', '*', '<', '\n'])) {
            if !sources.iter().any(|source| source.ends_with(&short(name))) {
                missing.push(format!("{}: {name}", page.display()));
            }
        }
    }
    assert_eq!(missing, [""; 0]);
}
