//! Proves that the tests of access control test something: each fails without its guard.

use anyhow::Result;
use tribune_sim::planted::{GUARDS, VARIABLE, entries};

use super::planted_build;

/// True if each test passes with its guard, and fails without it.
pub fn run() -> Result<bool> {
    let program = planted_build::build_with("tribune", GUARDS, "guards.txt")?;
    let mut is_proven = true;
    for (name, _) in entries(GUARDS) {
        let says = |switched_off: &str, result: &str| {
            let mut test = planted_build::cargo();
            test.args(["test", "--workspace", "--test=cluster", name]);
            let output = test.env("TRIBUNE_PROGRAM", &program).env(VARIABLE, switched_off).output();
            output.map(|output| String::from_utf8_lossy(&output.stdout).contains(result))
        };
        let (passes, fails) = (says("", " 1 passed")?, says(name, " 1 failed")?);
        println!("{name}: passes with its guard: {passes}, fails without: {fails}");
        is_proven &= passes && fails;
    }
    Ok(is_proven)
}
