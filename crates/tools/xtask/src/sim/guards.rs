//! Proves that the tests of access control test something: each fails without its guard.

use anyhow::{Result, ensure};

use super::copy;
use super::edits::{Bug, GUARDS, VARIABLE, entries};
use crate::workspace;

/// Fails unless each test passes with its guard, and fails without it.
pub fn run() -> Result<()> {
    let copy = copy::with_edits("guards", GUARDS)?;
    let mut build = copy.cargo();
    // CI's wrapper refuses warnings, and the edits may cause some.
    build.env_remove("RUSTC_WORKSPACE_WRAPPER");
    workspace::step("build", build.args(["build", "--quiet", "--bin=tribune"]))?;
    let program = copy.target.join("debug/tribune");
    let mut is_proven = true;
    for Bug { name, .. } in entries(GUARDS) {
        let says = |switched_off: &str, result: &str| {
            let mut test = workspace::cargo();
            test.args(["test", "--test=cluster", name]);
            test.env("TRIBUNE_PROGRAM", &program)
                .env(VARIABLE, switched_off);
            let output = test.output()?;
            let printed = String::from_utf8_lossy(&output.stdout);
            if !printed.contains(result) {
                println!("{printed}{}", String::from_utf8_lossy(&output.stderr));
            }
            anyhow::Ok(printed.contains(result))
        };
        let passes = says("", " 1 passed")?;
        let fails = says(name, " 1 failed")?;
        println!("{name}: passes with its guard: {passes}, fails without: {fails}");
        is_proven &= passes && fails;
    }
    ensure!(is_proven, "a test does not prove its guard");
    Ok(())
}
