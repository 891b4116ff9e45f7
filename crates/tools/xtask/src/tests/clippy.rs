//! The wrappers of rustc in `.ci/` give each target to clippy exactly once. Scripts stand in for
//! the two compilers, and print how they were called.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::workspace;

const ALL_TESTED: &str = "[lib]\ndoctest = false\n\n[[bin]]\nname = \"a\"\n";
const UNTESTED_LIBRARY: &str = "[lib]\ntest = false\n\n[[bin]]\nname = \"a\"\n";
const UNTESTED_PROGRAM: &str = "[lib]\ndoctest = false\n\n[[bin]]\nname = \"a\"\ntest = false\n";

const TESTS: &str = "--test --emit=dep-info,link";
const LIBRARY: &str = "--crate-type lib --emit=dep-info,metadata,link";
const PROGRAM: &str = "--crate-type bin --emit=dep-info,link";
const BUILD_SCRIPT: &str = "--crate-name build_script_build --crate-type bin --emit=dep-info,link";

const FOR_CI: &str = ".ci/rustc-with-clippy";
const FOR_QUICK_CHECK: &str = ".ci/rustc-after-clippy";

/// Creates the stand-ins, and runs the wrapper as cargo would. The one named in `$FAILING` fails.
const SCRIPT: &str = r#"
    for compiler in rustc clippy-driver; do
        printf '#!/bin/sh\necho %s "$@"\n[ "$FAILING" != %s ]\n' $compiler $compiler >$compiler
        chmod +x $compiler
    done
    mkdir -p linted/a
    export CARGO_MANIFEST_DIR=$PWD CARGO_PKG_NAME=a CARGO_CRATE_NAME=a LINTED=linted
    PATH=$PWD:$PATH bash "$WRAPPER" rustc $ARGUMENTS
"#;

/// What a wrapper has done.
struct Build {
    /// The command lines of the compilers, in the order in which they ran.
    calls: Vec<String>,
    succeeded: bool,
}

impl Build {
    fn run(wrapper: &str, manifest: &str, arguments: &str, failing: Option<&str>) -> Build {
        let package = tempfile::tempdir().unwrap();
        fs::write(package.path().join("Cargo.toml"), manifest).unwrap();
        let output = Command::new("bash")
            .args(["-c", SCRIPT])
            .current_dir(package.path())
            .env("WRAPPER", workspace::root().join(wrapper))
            .env("ARGUMENTS", arguments)
            .env("FAILING", failing.unwrap_or_default())
            .output()
            .unwrap();
        let calls = String::from_utf8(output.stdout)
            .unwrap()
            .lines()
            .map(str::to_owned)
            .collect();
        Build {
            calls,
            succeeded: output.status.success(),
        }
    }

    fn compilers(&self) -> String {
        let names: Vec<_> = self
            .calls
            .iter()
            .filter_map(|call| call.split(' ').next())
            .collect();
        names.join(", ")
    }
}

#[test]
fn in_ci_clippy_compiles_tests_and_lints_untested_targets_separately() {
    let check = "--crate-type lib --emit=dep-info,metadata";
    let release = format!("{LIBRARY} -C panic=abort");
    for (manifest, arguments, compilers) in [
        (ALL_TESTED, TESTS, "clippy-driver"),
        (ALL_TESTED, LIBRARY, "rustc"),
        (ALL_TESTED, PROGRAM, "rustc"),
        (UNTESTED_LIBRARY, LIBRARY, "rustc, clippy-driver"),
        (UNTESTED_LIBRARY, PROGRAM, "rustc"),
        (UNTESTED_LIBRARY, check, "rustc"),
        (UNTESTED_LIBRARY, &release, "rustc"),
        (UNTESTED_PROGRAM, LIBRARY, "rustc"),
        (UNTESTED_PROGRAM, PROGRAM, "rustc, clippy-driver"),
        (UNTESTED_PROGRAM, BUILD_SCRIPT, "clippy-driver"),
    ] {
        let build = Build::run(FOR_CI, manifest, arguments, None);
        assert_eq!(
            build.compilers(),
            compilers,
            "{arguments} with {manifest:?}"
        );
        assert!(build.succeeded, "{arguments} with {manifest:?}");
    }
}

#[test]
fn in_the_quick_check_clippy_runs_before_rustc() {
    for (manifest, arguments, compilers) in [
        (ALL_TESTED, TESTS, "clippy-driver, rustc"),
        (ALL_TESTED, LIBRARY, "rustc"),
        (UNTESTED_PROGRAM, PROGRAM, "clippy-driver, rustc"),
        (UNTESTED_PROGRAM, BUILD_SCRIPT, "rustc"),
    ] {
        let build = Build::run(FOR_QUICK_CHECK, manifest, arguments, None);
        assert_eq!(
            build.compilers(),
            compilers,
            "{arguments} with {manifest:?}"
        );
    }
}

#[test]
fn a_separate_run_of_clippy_denies_warnings_and_touches_no_result_of_the_build() {
    let arguments = format!("{LIBRARY} --json=short,artifacts -C incremental=cache");
    let build = Build::run(FOR_QUICK_CHECK, UNTESTED_LIBRARY, &arguments, None);
    let (before_file, after_file) = build.calls[0].split_once(".rmeta").unwrap();
    assert!(
        before_file.contains(" --emit=dep-info,metadata=linted/a/"),
        "{before_file}"
    );
    assert_eq!(
        after_file,
        " --json=short -C incremental=cache-clippy -D warnings"
    );
}

#[test]
fn the_build_fails_if_either_compiler_does() {
    for wrapper in [FOR_CI, FOR_QUICK_CHECK] {
        for compiler in ["rustc", "clippy-driver"] {
            let build = Build::run(wrapper, UNTESTED_LIBRARY, LIBRARY, Some(compiler));
            assert!(
                build.compilers().ends_with(compiler),
                "{wrapper}: {:?}",
                build.calls
            );
            assert!(!build.succeeded, "{wrapper} hides a failure of {compiler}");
        }
    }
}

/// The parts of `cargo metadata` that say which targets have tests.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    manifest_path: PathBuf,
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    test: bool,
}

/// What `has_no_unit_tests` in `.ci/clippy.sh` says about a target of this kind.
fn wrappers_lint_separately(manifest: &Path, kind: &str) -> bool {
    Command::new("bash")
        .args([
            "-c",
            "source .ci/clippy.sh; has_no_unit_tests --crate-type $0",
            kind,
        ])
        .current_dir(workspace::root())
        .env("CARGO_MANIFEST_DIR", manifest.parent().unwrap())
        .status()
        .unwrap()
        .success()
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs cargo, which does not start in `.ci/like-a-mac`"
)]
fn the_wrappers_agree_with_cargo_on_which_targets_have_no_tests() {
    let mut cargo = workspace::cargo();
    let json = workspace::output(cargo.args(["metadata", "--no-deps", "--format-version=1"]));
    let metadata: Metadata = serde_json::from_str(&json.unwrap()).unwrap();
    for package in metadata.packages {
        for target in package
            .targets
            .iter()
            .filter(|target| target.kind != ["custom-build"])
        {
            assert_eq!(
                wrappers_lint_separately(&package.manifest_path, &target.kind[0]),
                !target.test,
                "teach .ci/clippy.sh whether {} in {} has tests",
                target.name,
                package.manifest_path.display()
            );
        }
    }
}
