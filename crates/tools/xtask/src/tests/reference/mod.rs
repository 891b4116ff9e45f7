//! Generates the pages about metrics and problems in docs/reference.

mod metrics;
mod problems;

use crate::workspace::root;

/// Reads a file whose path is relative to the root of the repository.
fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}
