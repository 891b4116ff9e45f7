//! The style rules that the compiler, clippy and cargo-deny cannot check. It reads the tree and
//! prints complaints, each with a remedy.

mod circles;
mod complaint;
mod crates;
mod features;
mod layers;
mod seam;
mod source;

use anyhow::{Context, Result, ensure};

use self::complaint::Complaint;
use self::source::Source;
use crate::{frozen, workspace};

/// Checks the working tree.
pub fn run() -> Result<()> {
    let files = files()?;
    let complaints = [judge(&files), circles::judge(&files)].concat();
    for complaint in &complaints {
        println!("{complaint}");
    }
    ensure!(
        complaints.is_empty(),
        "tidy: {} complaints",
        complaints.len()
    );
    println!("tidy: {} files, no complaint", files.len());
    frozen::check_unchanged()?;
    features::check()
}

/// The complaints about some files, in the order of paths and lines.
fn judge(files: &[Source]) -> Vec<Complaint> {
    let mut complaints = source::judge(files);
    complaints.extend(crates::judge(files));
    complaints.extend(layers::judge(files));
    complaints.extend(seam::judge(files));
    complaints.sort();
    complaints
}

/// The files that git knows or would add. Only files with rules for their text have one.
fn files() -> Result<Vec<Source>> {
    let root = workspace::root();
    let mut files = Vec::new();
    for path in &workspace::files()? {
        let full = root.join(path);
        let is_read = path.ends_with(".rs") || path.ends_with("Cargo.toml");
        let text = if is_read {
            std::fs::read_to_string(&full)
        } else {
            Ok(String::new())
        };
        files.push(Source::new(path, &text.with_context(|| path.to_owned())?));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Several files in one text: a line `=== PATH`, then the content of the file.
    fn parse(text: &str) -> Vec<Source> {
        let files = text.split("=== ").skip(1);
        files
            .filter_map(|file| file.split_once('\n'))
            .map(|(p, t)| Source::new(p, t))
            .collect()
    }

    #[test]
    fn every_rule_reports_only_its_violations() {
        let mut text = include_str!("testdata/broken.txt").to_owned();
        text.push_str(
            "=== crates/tools/docs/Cargo.toml\ndoctest = false\n[lints]\nworkspace = true\n",
        );
        text.push_str("=== crates/tools/docs/src/lib.rs\n//! ```\n");
        let complaints: String = judge(&parse(&text))
            .iter()
            .map(|complaint| format!("{complaint}\n"))
            .collect();
        insta::assert_snapshot!(complaints);
    }
}
