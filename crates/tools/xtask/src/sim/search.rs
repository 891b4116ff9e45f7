//! Searches the worlds of each planted bug's scenario until a rule finds the bug.
//! Invariant: a broken rule counts only if the same world passes without the bug.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use super::edits::{Bug, VARIABLE};
use crate::parallel;

/// Finds each bug `times` times, in the worlds from `first_seed` on.
pub fn run(simulator: &Path, bugs: &[Bug], first_seed: u64, times: u64) -> Result<()> {
    println!("SEED={first_seed}");
    let search = |bug: &Bug| {
        let found = find(simulator, bug, first_seed, times);
        match &found {
            Ok(report) => println!("{:<24} {report}", bug.name),
            Err(error) => println!("{:<24} FAILED: {error:#}", bug.name),
        }
        found.is_ok()
    };
    let results = parallel::map(bugs, parallel::cores(), search);
    let found = results.into_iter().filter(|is_found| *is_found).count();
    println!("{found} passed, {} failed", bugs.len() - found);
    ensure!(found == bugs.len(), "a planted bug was not found");
    Ok(())
}

/// Describes how soon the bug is found, and by which rules.
fn find(simulator: &Path, bug: &Bug, first_seed: u64, times: u64) -> Result<String> {
    let started = Instant::now();
    let mut found = 0;
    let mut rules = BTreeSet::new();
    let worlds_max = WORLDS_MAX.saturating_mul(times);
    for worlds in 1..=worlds_max {
        let seed = first_seed.wrapping_add(worlds - 1);
        let Some(rule) = broken_rule(&mut world(simulator, bug, seed))? else {
            continue;
        };
        if let Some(rule) = broken_rule(world(simulator, bug, seed).env_remove(VARIABLE))? {
            let scenario = bug.scenario.join(" ");
            let replay = format!("cargo xtask sim --seed {seed} --seeds 1 {scenario}");
            println!("warning: {rule:?} breaks without a planted bug: {replay} --trace 0");
            continue;
        }
        rules.insert(rule);
        found += 1;
        if found == times {
            let took = started.elapsed();
            let rules = Vec::from_iter(rules).join("; ");
            return Ok(format!(
                "{found} of {worlds} worlds, {took:.1?}, seed {seed}: {rules}"
            ));
        }
    }
    bail!("found in {found} of {worlds_max} worlds; give it a narrower scenario")
}

/// The simulator in one world of a bug's scenario, with that bug turned on.
pub fn world(simulator: &Path, bug: &Bug, seed: u64) -> Command {
    let mut world = Command::new(simulator);
    world
        .args(["--seeds=1", &format!("--seed={seed}")])
        .args(&bug.scenario);
    world
        .env(VARIABLE, bug.name)
        .env("RUST_BACKTRACE", "0")
        .envs(super::ALLOCATOR);
    world
}

fn broken_rule(world: &mut Command) -> Result<Option<String>> {
    let output = world.arg("--one").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let rule = text.trim().strip_prefix("broken: ").map(str::to_owned);
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() || rule.is_some(),
        "{}: {errors}",
        output.status
    );
    Ok(rule)
}

/// If a scenario shows its bug in one world of twenty, so many miss it once in a billion runs.
const WORLDS_MAX: u64 = 400;
