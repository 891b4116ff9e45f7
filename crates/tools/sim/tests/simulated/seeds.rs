//! The list of seeds that once failed.

use tribune_sim::seeds::{SEEDS, parse};

#[test]
fn every_line_of_the_file_is_a_comment_or_a_story() {
    for line in SEEDS.lines().map(str::trim) {
        let told = parse(line).is_some_and(|story| !story.story.is_empty());
        assert!(line.is_empty() || line.starts_with('#') || told, "{line}");
    }
}
