//! The features of libraries. Cargo joins them for all crates of a build, so a feature that one
//! crate turns on changes the library for all of them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::workspace;

pub fn check() -> Result<()> {
    check_client()?;
    let built = tree(&["--edges=normal,build"])?;
    let tested = tree(&[])?;
    let tested: BTreeSet<&str> = tested.lines().collect();
    let rebuilt: BTreeSet<&str> = built
        .lines()
        .filter(|line| !tested.contains(line))
        .collect();
    ensure!(
        rebuilt.is_empty(),
        "tests turn on more features of {rebuilt:?}, so `cargo test` repeats the build of \
         `cargo run`: turn them on in crates/tools/testkit/Cargo.toml too"
    );
    Ok(())
}

/// A line for each library, with its features.
fn tree(arguments: &[&str]) -> Result<String> {
    let mut tree = workspace::cargo();
    tree.args(["tree", "--quiet", "--prefix", "none", "--format", "{p} {f}"])
        .args(arguments);
    tree.env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION");
    Ok(workspace::output(&mut tree)?.replace(" (*)", ""))
}

/// Checks the libraries of the client alone, as a program outside this workspace gets them.
fn check_client() -> Result<()> {
    let tree = tree(&["--package=tribune-client", "--edges=normal"])?;
    ensure!(
        tree.contains("rustls v"),
        "cargo tree shows no library: {tree}"
    );
    let found = intrusions(&tree);
    ensure!(
        found.is_empty(),
        "the client changes the programs that use it: {}",
        found.join(", ")
    );
    Ok(())
}

/// The features that change a library for the whole program. A line is `NAME vVERSION FEATURES`.
fn intrusions(tree: &str) -> Vec<String> {
    let mut found = Vec::new();
    for line in tree.lines() {
        let mut words = line.split(' ');
        let name = words.next().unwrap_or_default();
        let features = words.nth(1).unwrap_or_default();
        for (library, feature) in INTRUSIVE {
            if name == *library && features.split(',').any(|enabled| enabled == *feature) {
                found.push(format!("feature {feature} of {library}"));
            }
        }
    }
    found.dedup();
    found
}

/// The order of maps; and with a second provider, rustls has no default any more.
const INTRUSIVE: &[(&str, &str)] = &[
    ("serde_json", "preserve_order"),
    ("serde_json", "arbitrary_precision"),
    ("rustls", "ring"),
    ("rustls", "aws_lc_rs"),
    ("rustls", "custom-provider"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_that_changes_a_program_is_found() {
        let tree = "tribune-client v0.1.0 (/x) default\nrustls v0.23.1 log,ring,std\n\
                    serde_json v1.0.1 default,std\nrustls v0.23.1 log,ring,std (*)";
        assert_eq!(intrusions(tree), ["feature ring of rustls"]);
    }
}
