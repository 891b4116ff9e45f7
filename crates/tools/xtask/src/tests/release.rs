//! `.ci/release` publishes only intact packages, under the tag of their version. A function
//! stands in for `gh`.

use std::fs;
use std::process::Command;

use crate::{checksums, workspace};

/// What the script prints, as an error if it fails.
fn publish(tag: &str, package: &str) -> Result<String, String> {
    let project = tempfile::tempdir().unwrap();
    let write = |path: &str, text: &str| {
        let path = project.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    };
    let read = |path| fs::read_to_string(workspace::root().join(path)).unwrap();
    write(".ci/release", &read(".ci/release"));
    write("Cargo.toml", &read("Cargo.toml"));
    write("dist/a.deb", package);
    write(
        "dist/SHA256SUMS",
        &format!("{}  a.deb\n", checksums::sha256(b"built")),
    );
    let mut bash = Command::new("bash");
    bash.env("BASH_FUNC_gh%%", "() { echo gh \"$@\"; }")
        .env("LC_ALL", "C");
    let done = bash
        .arg(project.path().join(".ci/release"))
        .args(["publish", tag])
        .output()
        .unwrap();
    let printed = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
    if done.status.success() {
        Ok(printed)
    } else {
        Err(printed)
    }
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs GNU tools")]
fn a_release_has_the_tag_of_its_version_and_intact_files() {
    let tag = concat!("v", env!("CARGO_PKG_VERSION"));
    let call = publish(tag, "built").unwrap();
    assert!(
        call.starts_with(&format!("gh release create {tag} ")),
        "{call}"
    );
    assert!(call.ends_with(" dist/SHA256SUMS dist/a.deb\n"), "{call}");
    assert!(
        publish("v0.0.1", "built")
            .unwrap_err()
            .starts_with("the tag is v0.0.1, but")
    );
    assert!(
        publish(tag, "damaged")
            .unwrap_err()
            .starts_with("a.deb: FAILED")
    );
}
