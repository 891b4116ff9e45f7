//! Decides which tests a change can affect. A file that it does not know affects all of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::Deserialize;

use crate::workspace;

/// A member of the workspace, as `cargo metadata` describes it.
#[derive(Deserialize)]
pub struct Package {
    pub name: String,
    pub manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
    targets: Vec<BuildTarget>,
}

#[derive(Deserialize)]
struct BuildTarget {
    src_path: PathBuf,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
}

impl Package {
    pub fn all() -> Result<Vec<Package>> {
        let mut cargo = workspace::cargo();
        let text = workspace::output(cargo.args(["metadata", "--no-deps", "--format-version=1"]))?;
        let mut metadata: serde_json::Value = serde_json::from_str(&text)?;
        Ok(serde_json::from_value(metadata["packages"].take())?)
    }

    /// The first file of each target.
    pub fn sources(&self) -> impl Iterator<Item = &PathBuf> {
        self.targets.iter().map(|target| &target.src_path)
    }

    pub fn folder(&self) -> &Path {
        self.manifest_path.parent().unwrap_or(&self.manifest_path)
    }
}

/// For each affected package, a part of the names of its affected tests.
pub type Selection<'a> = BTreeMap<&'a str, Vec<&'static str>>;

/// A part of every name.
pub const ALL: &str = "";

/// The tests for changes of these files, which are relative to the root.
pub fn select<'a>(packages: &'a [Package], files: &[&str]) -> Selection<'a> {
    let mut selection = Selection::new();
    let mut add = |package: &'a str, filter| {
        let filters = selection.entry(package).or_default();
        if filter == ALL {
            filters.clear();
        }
        if !filters.contains(&ALL) && !filters.contains(&filter) {
            filters.push(filter);
        }
    };
    for file in files {
        // Its tests read sources, pages and scripts from all over the project.
        add("tribune-xtask", ALL);
        for (_, package, filter) in READERS.iter().filter(|(path, ..)| file.starts_with(path)) {
            add(package, filter);
        }
        rebuilt(packages, file)
            .into_iter()
            .for_each(|package| add(package, ALL));
    }
    selection
}

/// The packages that contain these files. A file that configures the build is in all of them.
pub fn linted<'a>(packages: &'a [Package], files: &[&str]) -> Vec<&'a str> {
    let contains = |package: &Package, file: &&str| match owner(packages, file) {
        Some(owner) => owner.name == package.name,
        None => !is_outside_the_build(file),
    };
    let changed = packages
        .iter()
        .filter(|package| files.iter().any(|it| contains(package, it)));
    changed.map(|package| &*package.name).collect()
}

/// True if a test runs the commands in this file.
pub fn is_page(file: &str) -> bool {
    READERS
        .iter()
        .any(|(path, _, tests)| *tests == "manual::" && file.starts_with(path))
}

/// The packages whose code or tests contain this file.
fn rebuilt<'a>(packages: &'a [Package], file: &str) -> Vec<&'a str> {
    let Some(owner) = owner(packages, file) else {
        let is_known = is_outside_the_build(file);
        return packages
            .iter()
            .filter(|_| !is_known)
            .map(|package| &*package.name)
            .collect();
    };
    let mut found = vec![owner.name.as_str()];
    if file.contains("/tests/") || file.ends_with("tests.rs") {
        return found;
    }
    while let Some(user) = packages.iter().find(|package| {
        !found.contains(&&*package.name)
            && package
                .dependencies
                .iter()
                .any(|used| found.contains(&&*used.name))
    }) {
        found.push(&user.name);
    }
    found
}

fn owner<'a>(packages: &'a [Package], file: &str) -> Option<&'a Package> {
    let embedded = EMBEDDED_FILES
        .iter()
        .find(|(start, _)| file.starts_with(start));
    let path = workspace::root().join(embedded.map_or(file, |(_, package)| package));
    packages
        .iter()
        .find(|package| path.starts_with(package.folder()))
}

fn is_outside_the_build(file: &str) -> bool {
    file.ends_with(".md") || NOT_RUST.iter().any(|path| file.starts_with(path))
}

/// Tests that read files outside their package: the start of the path, the package, the tests.
const READERS: &[(&str, &str, &str)] = &[
    ("README.md", "tribune", "manual::"),
    ("docs/user/", "tribune", "manual::"),
    ("docs/zh/", "tribune", "manual::"),
    ("docs/user/rust.md", "tribune-client", ALL),
    ("docs/reference/details/", "tribune", "manual::"),
    ("docs/reference/", "tribune", "reference::"),
    ("docs/reference/", "tribune-config", "reference::"),
    ("docs/reference/", "tribune-http-endpoints", "reference::"),
    ("docs/reference/metrics.md", "tribune", "agent::metrics::"),
    ("docs/compat.md", "tribune-http-endpoints", "routes::"),
    (
        "docs/compat.md",
        "tribune",
        "command_line::the_table_in_the_docs",
    ),
    ("crates/", "tribune-config", "tests::used::"),
    (
        "crates/libs/api/tests/json_types/schema/",
        "tribune-http-endpoints",
        "fields::",
    ),
    ("crates/tribune/tests/compat/", "tribune-dns", ALL),
];

/// Files that a package embeds from outside its folder: the start of the path, and that folder.
const EMBEDDED_FILES: [(&str, &str); 4] = [
    ("ui/index.html", "crates/agent/http-api"),
    ("ui/src/", "crates/agent/http-api"),
    ("ui/vendor/", "crates/agent/http-api"),
    ("docs/reference/openapi.json", "crates/agent/http-endpoints"),
];

/// Outside the packages, no crate is built from these.
const NOT_RUST: &[&str] = &[
    ".ci/",
    ".github/",
    "deny.toml",
    "docs/",
    "examples/",
    "frozen/",
    "packaging/",
    "sdk/",
    "tests/",
    "ui/",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn packages() -> Vec<Package> {
        let package = |(name, folder, used): (&str, &str, &str)| Package {
            targets: Vec::new(),
            name: name.to_owned(),
            manifest_path: workspace::root().join(format!("crates/{folder}/Cargo.toml")),
            dependencies: vec![Dependency {
                name: format!("tribune-{used}"),
            }],
        };
        let all = [
            ("tribune", "tribune", "http-endpoints"),
            ("tribune-http-endpoints", "agent/http-endpoints", "http-api"),
            ("tribune-http-api", "agent/http-api", "agent-core"),
            ("tribune-agent-core", "core/agent-core", "state"),
            ("tribune-config", "agent/config", "state"),
            ("tribune-state", "core/state", "none"),
            ("tribune-xtask", "tools/xtask", "none"),
        ];
        all.map(package).into()
    }

    #[test]
    fn only_changed_packages_are_linted() {
        let packages = packages();
        assert_eq!(
            linted(&packages, &["crates/core/state/src/lib.rs", "README.md"]),
            ["tribune-state"]
        );
        assert_eq!(linted(&packages, &["clippy.toml"]).len(), packages.len());
    }

    #[test]
    fn a_change_selects_its_crate_the_crates_above_it_and_the_tests_that_read_it() {
        let everything = "tribune agent-core config http-api http-endpoints state xtask";
        for (files, expected) in [
            (
                &["crates/agent/http-endpoints/src/kv/mod.rs"][..],
                "tribune config/tests::used:: http-endpoints xtask",
            ),
            (&["crates/core/state/src/lib.rs"], everything),
            (
                &["crates/core/state/src/tests.rs"],
                "config/tests::used:: state xtask",
            ),
            (
                &["docs/user/checks.md", "README.md"],
                "tribune/manual:: xtask",
            ),
            (
                &["README.md", "ui/src/app.js", "docs/compat.md"],
                "tribune http-api http-endpoints xtask",
            ),
            (
                &["CHANGELOG.md", ".ci/run", "tests/programs/conftest.py"],
                "xtask",
            ),
            (&["Cargo.lock"], everything),
            (&["unknown/file"], everything),
            (&[], ""),
        ] {
            let show = |(name, filters): (&str, Vec<&str>)| {
                let shown = format!("{}/{}", name.replace("tribune-", ""), filters.join(","));
                shown.trim_end_matches('/').to_owned()
            };
            let found: Vec<_> = select(&packages(), files).into_iter().map(show).collect();
            assert_eq!(found.join(" "), expected, "{files:?}");
        }
    }
}
