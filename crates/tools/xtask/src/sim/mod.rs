//! Builds the simulator with its own profile and runs it, with or without the planted bugs.

mod copy;
mod edits;
mod guards;
mod search;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use clap::Args;

use self::edits::{BUGS, Bug, entries};
use crate::workspace::{self, Tree};

#[derive(Args, Default)]
pub struct Options {
    /// Only this kind of world
    #[arg(long)]
    world: Option<String>,
    /// The seed of the first world
    #[arg(long, env = "SEED")]
    seed: Option<u64>,
    /// Search for this planted bug; with `--trace SECOND`, show the seed's world with it
    #[arg(long, value_name = "NAME")]
    bug: Option<String>,
    /// Find each planted bug so many times, and print how many worlds that takes
    #[arg(long, value_name = "TIMES", num_args = 0..=1, default_missing_value = "20")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    plant_rate: Option<u64>,
    /// Turn off each guard of access control, and expect its test to fail
    #[arg(long)]
    guards: bool,
    /// Run the simulator's tests that need an optimised build
    #[arg(long)]
    tests: bool,
    /// Use the build with the planted bugs, all turned off, instead of a second one
    #[arg(long)]
    planted_build: bool,
    /// Options of the simulator, after all others; `-- --help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

impl Options {
    pub fn for_one_minute() -> Self {
        Self {
            args: vec!["--seconds=60".to_owned()],
            ..Self::default()
        }
    }
}

pub fn run(options: &Options) -> Result<()> {
    if options.guards {
        return guards::run();
    }
    if options.bug.is_some() || options.plant_rate.is_some() {
        return plant(options);
    }
    let tree = if options.planted_build {
        planted()?
    } else {
        Tree::own()
    };
    if options.tests {
        let mut tests = cargo(&tree, "test");
        tests.envs(ALLOCATOR);
        return workspace::step("tests", tests.args(SLOW_TESTS).args(&options.args));
    }
    let simulator = build(&tree)?;
    let mut run = Command::new(&simulator);
    run.envs(ALLOCATOR);
    run.args(options.world.iter().map(|world| format!("--world={world}")));
    run.args(options.seed.map(|seed| format!("--seed={seed}")));
    workspace::step("sim", run.args(&options.args))?;
    if options.planted_build {
        compare_with_unedited(&simulator)
    } else {
        Ok(())
    }
}

fn plant(options: &Options) -> Result<()> {
    let is_chosen = |bug: &Bug| {
        options.bug.as_deref().is_none_or(|name| name == bug.name)
            && options
                .world
                .as_deref()
                .is_none_or(|world| bug.world() == Some(world))
    };
    let bugs: Vec<Bug> = entries(BUGS).filter(is_chosen).collect();
    ensure!(
        !bugs.is_empty(),
        "crates/tools/sim/planted-bugs.txt has no bug with this name and world"
    );
    let is_trace = options.args.iter().any(|arg| arg.starts_with("--trace"));
    ensure!(
        options.args.is_empty() || is_trace && bugs.len() == 1,
        "a search takes its options from crates/tools/sim/planted-bugs.txt; --trace needs --bug"
    );
    let simulator = build(&planted()?)?;
    let seed = options.seed.unwrap_or(1);
    if is_trace {
        let mut world = search::world(&simulator, &bugs[0], seed);
        return workspace::step("sim", world.args(&options.args));
    }
    search::run(&simulator, &bugs, seed, options.plant_rate.unwrap_or(1))
}

/// Checks that the edits change no event while their bugs are off, in one world of each kind that
/// has a planted bug.
fn compare_with_unedited(planted: &Path) -> Result<()> {
    let unedited = workspace::program("tribune-sim")?;
    let worlds: BTreeSet<&str> = entries(BUGS).filter_map(|bug| bug.world()).collect();
    for world in worlds {
        let trace = |simulator: &Path| {
            let size = [
                "--seed=1",
                "--seeds=1",
                "--hours=0.02",
                "--ops=300",
                "--servers=3",
            ];
            workspace::output(
                Command::new(simulator)
                    .args(["--one", "--world", world])
                    .args(size),
            )
        };
        let is_same = trace(planted)? == trace(&unedited)?;
        ensure!(
            is_same,
            "an edit changes the world {world:?} while its bug is off"
        );
    }
    Ok(())
}

fn planted() -> Result<Tree> {
    copy::with_edits("planted", BUGS)
}

fn build(tree: &Tree) -> Result<PathBuf> {
    workspace::step("build", &mut cargo(tree, "build"))?;
    Ok(tree.target.join("sim/tribune-sim"))
}

fn cargo(tree: &Tree, verb: &str) -> Command {
    let mut cargo = tree.cargo();
    cargo.args([verb, "--quiet", "--profile=sim", "--package=tribune-sim"]);
    cargo
}

/// The arguments of `cargo test` for the tests that need an optimised build.
pub const SLOW_TESTS: [&str; 3] = ["--test=simulated", "--", "--ignored"];

/// Lets malloc keep what is freed, in huge pages. Leave `tcache_count` alone: `free` searches that
/// cache for double frees, and a large one made some runs four times slower.
/// Source: the glibc manual, "Memory Allocation Tunables".
const ALLOCATOR: [(&str, &str); 1] = [(
    "GLIBC_TUNABLES",
    "glibc.malloc.trim_threshold=268435456:\
     glibc.malloc.mmap_threshold=33554432:glibc.malloc.hugetlb=1",
)];
