//! The suites take their configurations from the user guide. They run only in `.ci/full`, so this
//! test notices earlier that a page has lost a block.

use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

use crate::workspace;

/// The text of all files with this extension in a directory and in those directly below it.
fn texts(directory: &str, extension: &str) -> String {
    let list = |directory: &Path| -> Vec<PathBuf> {
        fs::read_dir(directory)
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path())
            .collect()
    };
    let top = list(&workspace::root().join(directory));
    let files = top.iter().flat_map(|path| list(path)).chain(top.clone());
    let files = files.filter(|path| path.extension().is_some_and(|found| found == extension));
    // The tests of the harness make up their own pages.
    let files = files.filter(|path| !path.ends_with("test_harness.py"));
    files
        .map(|path| fs::read_to_string(path).unwrap())
        .collect()
}

#[test]
fn the_pages_have_every_block_that_a_suite_uses() {
    let suites = texts("tests/programs", "py");
    let pages = texts("docs/user", "md");
    let fences: Vec<&str> = pages
        .lines()
        .filter(|line| line.trim_start().starts_with("```"))
        .collect();
    for (call, ending) in [
        (r#"\.block\("(.+?)""#, ""),
        (r#"program_token\("(.+?)""#, ".hcl"),
    ] {
        let call = Regex::new(call).unwrap();
        assert!(call.is_match(&suites), "{call}");
        for found in call.captures_iter(&suites) {
            let name = format!(" {}{ending}", &found[1]);
            assert!(
                fences.iter().any(|fence| fence.ends_with(&name)),
                "no page has{name}"
            );
        }
    }
}
