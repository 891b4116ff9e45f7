//! Embeds the git commit and its date in the program, so that an operator can see which build runs
//! where. For a build without the repository, set `TRIBUNE_REVISION` and `TRIBUNE_BUILD_DATE`.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    // Unpacked sources may lie inside some other repository, whose commit must not be used.
    let is_tracked = git(&["ls-files", "--error-unmatch", "build.rs"]).is_some();
    let git_if_tracked = |arguments: &[&str]| if is_tracked { git(arguments) } else { None };
    for (variable, arguments) in [("TRIBUNE_REVISION", REVISION), ("TRIBUNE_BUILD_DATE", DATE)] {
        println!("cargo::rerun-if-env-changed={variable}");
        let given = std::env::var(variable).ok();
        if let Some(value) = given.or_else(|| git_if_tracked(arguments)) {
            println!("cargo::rustc-env={variable}={}", value.trim());
        }
    }
    // In a debug build, rerun this script only when source files change, so that `git commit` does
    // not force a rebuild of the program and its tests. The embedded revision may therefore be
    // older than `HEAD`.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        rerun_if_sources_change();
        return;
    }
    // In a release build, the embedded revision must be exact. So rerun this script after each
    // commit and each switch of the branch.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git_if_tracked(&["rev-parse", "--git-path", file]);
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// Tells cargo to watch the `src` folder of every crate outside `tools`.
fn rerun_if_sources_change() {
    for folder in children(Path::new("..")).filter(|folder| !folder.ends_with("tools")) {
        // Each folder either is a crate, or contains several crates.
        for possible_crate in children(&folder).chain([folder.clone()]) {
            let sources = possible_crate.join("src");
            if sources.is_dir() {
                println!("cargo::rerun-if-changed={}", sources.display());
            }
        }
    }
}

/// Returns the paths in `folder`, skipping whatever cannot be read.
fn children(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(folder).into_iter().flatten();
    entries.flatten().map(|entry| entry.path())
}

/// The git arguments that print the short hash of the commit.
const REVISION: &[&str] = &["rev-parse", "--short=8", "HEAD"];
/// The git arguments that print the date of the commit. The date of the build is not used, so that
/// two builds of one commit are equal.
const DATE: &[&str] = &[
    "show",
    "--no-patch",
    "--date=format-local:%Y-%m-%dT%H:%M:%SZ",
    "--format=%cd",
    "HEAD",
];

/// Runs git and returns its output, or `None` if it fails or is not installed.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .env("TZ", "UTC")
        .output()
        .ok()?;
    if !output.status.success() {
        return None;
    }
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned())
}
