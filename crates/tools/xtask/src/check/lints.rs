//! Runs clippy within the build of the tests, with the libraries that this build has.
//! Invariant: `cargo clippy` still reads each package of which the build has missed a part.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::affected::Package;
use crate::workspace;

/// The packages that clippy has to read.
pub struct Lints<'a> {
    packages: Vec<&'a Package>,
    /// Has a directory for each, with a file for each target that clippy has accepted.
    folder: PathBuf,
}

impl<'a> Lints<'a> {
    pub fn new(packages: Vec<&'a Package>, folder: PathBuf) -> Result<Self> {
        workspace::empty_folder(&folder)?;
        packages
            .iter()
            .try_for_each(|package| fs::create_dir(folder.join(&package.name)))?;
        Ok(Lints { packages, folder })
    }

    /// Cargo rebuilds nothing because of this wrapper.
    pub fn add_to(&self, build: &mut Command) {
        let wrapper = workspace::root().join(".ci/rustc-after-clippy");
        build
            .env("RUSTC_WRAPPER", wrapper)
            .env("LINTED", &self.folder);
    }

    /// The packages with a changed build script, or with a target that the build did not lint.
    pub fn missed(&self, files: &[&str]) -> Vec<&'a str> {
        let is_missed = |package: &&Package| {
            let accepted = fs::read_dir(self.folder.join(&package.name)).map_or(0, Iterator::count);
            let is_needed = |source: &&PathBuf| {
                !source.ends_with("build.rs") || files.iter().any(|file| source.ends_with(file))
            };
            accepted < package.sources().filter(is_needed).count()
        };
        self.packages
            .iter()
            .copied()
            .filter(is_missed)
            .map(|package| &*package.name)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(
        tribune_portable,
        ignore = "needs cargo, which does not start in `.ci/like-a-mac`"
    )]
    fn a_package_is_missed_until_clippy_has_accepted_all_its_targets() {
        let packages = Package::all().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let http = packages
            .iter()
            .filter(|package| package.name == "tribune-http-api")
            .collect();
        let lints = Lints::new(http, folder.path().to_owned()).unwrap();
        assert_eq!(lints.missed(&[]), ["tribune-http-api"]);
        fs::write(folder.path().join("tribune-http-api/lib.rmeta"), "").unwrap();
        assert!(
            lints
                .missed(&["crates/agent/http-api/src/lib.rs"])
                .is_empty()
        );
        assert_eq!(
            lints.missed(&["crates/agent/http-api/build.rs"]),
            ["tribune-http-api"]
        );
    }
}
