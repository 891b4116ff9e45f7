//! The command line. The module `simulate` runs many worlds, and this one runs single ones.

mod parallel;
mod simulate;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use tribune_sim::report;
use tribune_sim::run::{WorldResult, run};
use tribune_sim::scenario::Scenario;
use tribune_sim::workload::{Scale, WORLDS, Workload, WorldName};

/// Simulates servers and agents under faults and checks what must hold
#[derive(Debug, clap::Parser)]
#[command(name = "tribune-sim", args_override_self = true)]
pub struct Options {
    /// Which worlds: server, datacenter, restore, pool, agent, feed, push, federation, mesh or
    /// roots; all by default
    #[arg(long, value_name = "WORLD", value_parser = world_named)]
    world: Option<WorldName>,
    /// The base seed; the worlds of a run have the seeds from it on
    #[arg(long, env = "SEED", default_value_t = 1)]
    seed: u64,
    /// How many worlds share the hours and operations; 120 of servers and 90 of agents
    #[arg(long)]
    seeds: Option<u32>,
    /// Simulated hours, in all; 40 of servers and 30 of agents
    #[arg(long)]
    hours: Option<f64>,
    /// Acknowledged operations, in all; 2.5 million of servers and 1 million of agents
    #[arg(long)]
    ops: Option<u64>,
    /// A few small worlds of each kind, without the seeds that once failed; suits a debug build
    #[arg(long, conflicts_with_all = ["seeds", "hours", "ops"])]
    short: bool,
    #[command(flatten)]
    scenario: Scenario,
    /// Real minutes after which no further world begins
    #[arg(long)]
    budget_minutes: Option<f64>,
    /// The same in seconds
    #[arg(long)]
    seconds: Option<f64>,
    /// Run the base seed's world alone, and print only the hash of its trace or the broken rule
    #[arg(long)]
    one: bool,
    /// Go on where the last part in this file ended, and append this part
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Print each seed as it ends
    #[arg(long)]
    verbose: bool,
    /// Run the base seed's world alone, and print its events from this second on
    #[arg(long, value_name = "SECOND")]
    trace: Option<f64>,
}

fn world_named(name: &str) -> Result<WorldName, String> {
    WorldName::named(name).ok_or_else(|| {
        format!(
            "there is no world {name:?}; there are {}",
            WORLDS.map(WorldName::name).join(", ")
        )
    })
}

impl Options {
    /// The selected kinds of world.
    fn worlds(&self) -> Vec<WorldName> {
        WORLDS
            .into_iter()
            .filter(|world| self.world.is_none_or(|asked| asked == *world))
            .collect()
    }

    /// The number of worlds, hours and operations for one kind of world.
    fn workload(&self, world: WorldName) -> Result<Workload> {
        let usual = if self.short {
            world.workload().shortened()
        } else {
            world.workload()
        };
        Ok(Workload {
            worlds: self.seeds.unwrap_or(usual.worlds),
            duration: match self.hours {
                Some(hours) => seconds(hours * 3600.0)?,
                None => usual.duration,
            },
            operations: self.ops.unwrap_or(usual.operations),
            scenario: self.scenario,
        })
    }

    /// The maximum real time.
    fn budget(&self) -> Result<Option<Duration>> {
        match (self.budget_minutes, self.seconds) {
            (Some(minutes), _) => Ok(Some(seconds(minutes * 60.0)?)),
            (None, Some(budget)) => Ok(Some(seconds(budget)?)),
            (None, None) => Ok(None),
        }
    }
}

/// Runs what the options select; true if no rule was broken.
///
/// # Errors
/// If the options or the file to resume are invalid.
pub fn run_program(options: &Options) -> Result<bool> {
    options.scenario.check(options.world)?;
    if options.one {
        return one(options);
    }
    println!("SEED={}", options.seed);
    match options.trace {
        Some(second) => trace(options, seconds(second)?),
        None => simulate::simulate(options),
    }
}

fn seconds(seconds: f64) -> Result<Duration> {
    Duration::try_from_secs_f64(seconds).with_context(|| format!("{seconds} is not a time"))
}

/// Prints the broken rule, the command to replay the world, and its last events.
fn tell(world: WorldName, finished: &WorldResult, scale: Scale) {
    let replay = format!(
        "cargo xtask sim --world {} --seed {} --seeds 1 --hours {} --ops {} --trace 0{}",
        world.name(),
        finished.seed,
        scale.duration.as_secs_f64() / 3600.0,
        scale.operations,
        scale.scenario,
    );
    let (text, from) = report::failure(finished, &replay);
    print!("{text}");
    println!("the last events:");
    run(world, finished.seed, scale, Some(from));
}

/// Runs one world and prints one line.
fn one(options: &Options) -> Result<bool> {
    let world = options.world.context("name the world with --world")?;
    let finished = run(world, options.seed, options.workload(world)?.scale(), None);
    match &finished.violation {
        Some((_, violation)) => println!("broken: {}", violation.rule),
        None => println!("trace {:016x}", finished.trace),
    }
    Ok(finished.violation.is_none())
}

/// Runs one world and prints its events.
fn trace(options: &Options, from: Duration) -> Result<bool> {
    let world = options
        .world
        .context("a trace is of one world: name it with --world")?;
    let scale = options.workload(world)?.scale();
    let finished = run(world, options.seed, scale, Some(from));
    let failed = u64::from(finished.violation.is_some());
    if let Some((at, violation)) = &finished.violation {
        println!(
            "at {at:?} the rule {:?} broke: {}",
            violation.rule, violation.what
        );
    }
    print!("{}", report::summary(world, &finished.stats, failed));
    println!("trace {:016x}", finished.trace);
    println!("{} passed, {failed} failed", 1 - failed);
    Ok(failed == 0)
}
