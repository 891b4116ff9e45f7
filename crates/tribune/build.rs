//! Names the commit that the program is built from: an operator sees which build runs where.
//! `TRIBUNE_REVISION` and `TRIBUNE_BUILD_DATE` replace it, for builds without the repository.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    let is_ours = git(&["ls-files", "--error-unmatch", "build.rs"]).is_some();
    let read = |arguments: &[&str]| git(arguments).filter(|_| is_ours);
    for (variable, arguments) in [("TRIBUNE_REVISION", REVISION), ("TRIBUNE_BUILD_DATE", DATE)] {
        println!("cargo::rerun-if-env-changed={variable}");
        let given = std::env::var(variable).ok();
        if let Some(value) = given.or_else(|| read(arguments)) {
            println!("cargo::rustc-env={variable}={}", value.trim());
        }
    }
    // In a debug build, rerun this script only when source files change, so that `git commit` does
    // not force a rebuild of the program and its tests. The embedded revision may therefore be
    // older than `HEAD`.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        for folder in children(Path::new("..")).filter(|folder| !folder.ends_with("tools")) {
            // Each folder either is a crate, or contains several crates.
            let sources = children(&folder)
                .chain([folder.clone()])
                .map(|path| path.join("src"));
            for sources in sources.filter(|path| path.is_dir()) {
                println!("cargo::rerun-if-changed={}", sources.display());
            }
        }
        return;
    }
    // In other builds, rerun this script after each commit and each switch of the branch.
    for file in ["HEAD", "logs/HEAD"] {
        let path = read(&["rev-parse", "--git-path", file]);
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

fn children(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

const REVISION: &[&str] = &["rev-parse", "--short=8", "HEAD"];
/// The date of the commit and not of the build, so that two builds are equal.
const DATE: &[&str] = &[
    "show",
    "--no-patch",
    "--date=format-local:%Y-%m-%dT%H:%M:%SZ",
    "--format=%cd",
    "HEAD",
];

/// What git prints; none if it fails, or is not there.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .env("TZ", "UTC")
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout)
        .ok()
        .filter(|_| output.status.success());
    Some(text?.trim().to_owned())
}
