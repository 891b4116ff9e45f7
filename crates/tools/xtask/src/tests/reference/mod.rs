//! Generates the pages about metrics and problems in docs/reference.

mod metrics;
mod problems;

use crate::workspace::root;

/// Reads a file whose path is relative to the root of the repository.
fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the blocks as a Markdown page, with an empty line between them.
fn join_blocks(blocks: &[String]) -> String {
    let trimmed: Vec<&str> = blocks.iter().map(|block| block.trim()).collect();
    trimmed.join("\n\n") + "\n"
}

/// Returns a list item that links to a heading on the same page.
fn link_to_section(title: &str) -> String {
    let anchor = tribune_testkit::reference::anchor(title);
    format!("- [{title}](#{anchor})\n")
}
