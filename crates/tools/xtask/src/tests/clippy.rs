//! `.ci/rustc-with-clippy` gives each target to clippy exactly once. Scripts stand in for the two
//! compilers, and print their names.

use std::fs;
use std::process::Command;

use crate::workspace;

const WITH_UNIT_TESTS: &str = "[lib]\ndoctest = false\n\n[[bin]]\nname = \"a\"\n";
const LIBRARY_WITHOUT: &str = "[lib]\ntest = false\n\n[[bin]]\nname = \"a\"\n";
const PROGRAM_WITHOUT: &str = "[lib]\ndoctest = false\n\n[[bin]]\nname = \"a\"\ntest = false\n";

/// Creates the stand-ins, and runs the wrapper as cargo would. The one named in `$FAILING` fails.
const SCRIPT: &str = r#"
    for compiler in rustc clippy-driver; do
        printf '#!/bin/sh\necho %s\n[ "$FAILING" != %s ]\n' $compiler $compiler >$compiler
        chmod +x $compiler
    done
    PATH=$PWD:$PATH CARGO_MANIFEST_DIR=$PWD "$WRAPPER" rustc $ARGUMENTS
"#;

/// The compilers that ran, in their order, and whether the wrapper succeeded.
fn build(manifest: &str, arguments: &str, failing: &str) -> (String, bool) {
    let package = tempfile::tempdir().unwrap();
    fs::write(package.path().join("Cargo.toml"), manifest).unwrap();
    let output = Command::new("bash")
        .args(["-c", SCRIPT])
        .current_dir(package.path())
        .env("WRAPPER", workspace::root().join(".ci/rustc-with-clippy"))
        .env("ARGUMENTS", arguments)
        .env("FAILING", failing)
        .output()
        .unwrap();
    let compilers = String::from_utf8(output.stdout).unwrap();
    (compilers.trim().replace('\n', ", "), output.status.success())
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn clippy_reads_a_target_with_its_tests_or_else_after_rustc() {
    let tests = "--test --emit=dep-info,link";
    let library = "--crate-type lib --emit=dep-info,metadata,link";
    let macros = "--crate-type proc-macro --emit=dep-info,link";
    let program = "--crate-type bin --emit=dep-info,link";
    let build_script = "--crate-name build_script_build --crate-type bin --emit=dep-info,link";
    let check = "--crate-type lib --emit=dep-info,metadata";
    let release = "--crate-type lib --emit=dep-info,metadata,link -C panic=abort";
    for (manifest, arguments, compilers) in [
        (WITH_UNIT_TESTS, tests, "clippy-driver"),
        (WITH_UNIT_TESTS, library, "rustc"),
        (WITH_UNIT_TESTS, program, "rustc"),
        (LIBRARY_WITHOUT, library, "rustc, clippy-driver"),
        (LIBRARY_WITHOUT, macros, "rustc, clippy-driver"),
        (LIBRARY_WITHOUT, program, "rustc"),
        (LIBRARY_WITHOUT, check, "rustc"),
        (LIBRARY_WITHOUT, release, "rustc"),
        (PROGRAM_WITHOUT, library, "rustc"),
        (PROGRAM_WITHOUT, program, "rustc, clippy-driver"),
        (PROGRAM_WITHOUT, build_script, "clippy-driver"),
    ] {
        let expected = (compilers.to_owned(), true);
        assert_eq!(build(manifest, arguments, "none"), expected, "{arguments} with {manifest:?}");
    }
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs bash 4 and GNU tools")]
fn the_build_fails_if_either_compiler_does() {
    let library = "--crate-type lib --emit=dep-info,metadata,link";
    let build_failing = |compiler| build(LIBRARY_WITHOUT, library, compiler);
    assert_eq!(build_failing("rustc"), ("rustc".to_owned(), false));
    assert_eq!(build_failing("clippy-driver"), ("rustc, clippy-driver".to_owned(), false));
}
