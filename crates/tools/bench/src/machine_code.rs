//! Measures the machine code of a program, which is its `.text` section. Most of the time of a
//! release build goes into generating that code.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tribune_testkit::command;

/// Asks `size`, which is installed with the linker.
pub fn size_in_bytes(program: &Path) -> Result<u32> {
    let output = command("size")
        .args(["-A", "-d"])
        .arg(program)
        .output()
        .context("measuring the machine code needs `size`: install binutils")?;
    ensure!(
        output.status.success(),
        "size: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    text_section_bytes(&String::from_utf8_lossy(&output.stdout))
        .with_context(|| format!("{} has no .text section", program.display()))
}

/// Each line of the listing has the name of a section, its size and its address.
fn text_section_bytes(listing: &str) -> Option<u32> {
    let columns = listing
        .lines()
        .find_map(|line| line.strip_prefix(".text "))?;
    columns.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_section_counts() {
        let listing =
            "tribune  :\nsection size addr\n.text.hot 7 8\n.text   4096   512\nTotal 4103";
        assert_eq!(text_section_bytes(listing), Some(4096));
        assert_eq!(text_section_bytes(".data 1 2"), None);
    }
}
