//! A normal run. For each kind of world, it first runs the seeds that once failed, and then new
//! seeds until the hours and operations are reached or the time is over. A long run can be split
//! into parts.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tribune_sim::run::{WorldResult, run};
use tribune_sim::seeds::FailedSeed;
use tribune_sim::stats::Stats;
use tribune_sim::workload::{Scale, WorldName};
use tribune_sim::{report, seeds};

use super::parallel::run_all;
use super::{Options, tell};

/// The run stops after so many failed worlds.
const FAILED_MAX: usize = 10;

/// The results of a part of a run.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Part {
    /// The kind of world.
    world: String,
    /// The first seed.
    from: u64,
    to: u64,
    passed: u64,
    failed: Vec<u64>,
    real_seconds: u64,
    stats: Stats,
}

impl Part {
    fn take(&mut self, options: &Options, finished: &WorldResult) {
        self.stats.add(&finished.stats);
        if finished.violation.is_some() {
            self.failed.push(finished.seed);
            return;
        }
        self.passed += 1;
        if options.verbose {
            let seed = finished.seed;
            let trace = finished.trace;
            let done = finished.stats.acknowledged();
            println!("seed {seed}: {done} operations, trace {trace:016x}");
        }
    }

    /// The simulated time and the operations that the running worlds are expected to add. Each
    /// counts as an average finished world, or as planned while none has finished.
    fn outstanding(&self, scale: Scale) -> (Duration, u64) {
        let finished = self.passed + self.failed.len() as u64;
        let running = self.to - self.from - finished;
        if finished == 0 {
            return (
                scale.duration.mul_f64(running as f64),
                scale.operations * running,
            );
        }
        let duration = self
            .stats
            .simulated
            .mul_f64(running as f64 / finished as f64);
        (duration, self.stats.acknowledged() * running / finished)
    }

    fn add(&mut self, other: &Part) {
        self.to = self.to.max(other.to);
        self.passed += other.passed;
        self.failed.extend(&other.failed);
        self.real_seconds += other.real_seconds;
        self.stats.add(&other.stats);
    }
}

/// Runs the selected kinds of world; true if no rule was broken.
///
/// # Errors
/// If the options or the file to resume are invalid.
pub fn simulate(options: &Options) -> Result<bool> {
    let worlds = options.worlds();
    let budget = options.budget()?;
    let started = Instant::now();
    let mut passed = 0;
    let mut failed = 0;
    for (at, world) in worlds.iter().enumerate() {
        let left = budget.map(|budget| budget.saturating_sub(started.elapsed()));
        let later = u32::try_from(worlds.len() - at).unwrap_or(1);
        let part = of_one_kind(options, *world, left.map(|left| left / later))?;
        passed += part.passed;
        failed += part.failed.len();
    }
    println!("{passed} passed, {failed} failed");
    Ok(failed == 0)
}

fn of_one_kind(options: &Options, world: WorldName, budget: Option<Duration>) -> Result<Part> {
    let started = Instant::now();
    let workload = options.workload(world)?;
    let scale = workload.scale();
    let mut all = Part::default();
    if let Some(path) = &options.resume {
        for part in parts(path)?
            .iter()
            .filter(|part| part.world == world.name())
        {
            all.add(part);
        }
    }
    let from = all.to.max(options.seed);
    let mut part = Part {
        world: world.name().to_owned(),
        from,
        to: from,
        ..Part::default()
    };
    let (known, done) = stories(options, world, scale);
    // If the running worlds fall short of the estimate, the last one to finish starts another.
    let enough = |part: &Part| {
        let (duration, operations) = part.outstanding(scale);
        let simulated = all.stats.simulated + part.stats.simulated + duration;
        let done = all.stats.acknowledged() + part.stats.acknowledged() + operations;
        simulated >= workload.duration && done >= workload.operations
    };
    let next = |finished: Option<WorldResult>| {
        if let Some(finished) = finished {
            if finished.violation.is_some() {
                tell(world, &finished, scale);
            }
            part.take(options, &finished);
        }
        let is_over = enough(&part)
            || part.failed.len() >= FAILED_MAX
            || budget.is_some_and(|budget| started.elapsed() >= budget);
        let seed = part.to;
        part.to += u64::from(!is_over);
        (!is_over).then_some(seed)
    };
    run_all(next, |seed| {
        let earlier = done.iter().find(|finished| finished.seed == seed);
        earlier
            .cloned()
            .unwrap_or_else(|| run(world, seed, scale, None))
    });
    part.real_seconds = started.elapsed().as_secs();
    if let Some(path) = &options.resume {
        append(path, &part)?;
    }
    if !enough(&part) {
        println!(
            "ended before the hours and operations were reached: budget spent, or enough failed"
        );
    }
    all.add(&part);
    all.add(&known);
    let failed = all.failed.len() as u64;
    print!("{}", report::summary(world, &all.stats, failed));
    println!("worlds                     {}", all.passed + failed);
    println!("real seconds               {}\n", all.real_seconds);
    if failed > 0 {
        println!("seeds that failed: {:?}", all.failed);
    }
    Ok(all)
}

/// Runs the seeds that once failed, in addition to the requested hours and operations. Also returns
/// the worlds of this scale, which need not run again.
fn stories(options: &Options, world: WorldName, scale: Scale) -> (Part, Vec<WorldResult>) {
    let mut part = Part::default();
    let mut of_scale = Vec::new();
    let mut stories = seeds::stories()
        .into_iter()
        .filter(|story| story.world == world && !options.short);
    let next = |finished: Option<(FailedSeed, WorldResult)>| {
        if let Some((story, finished)) = finished {
            if finished.violation.is_some() {
                println!("again: {}", story.story);
                tell(world, &finished, story.scale());
            }
            part.take(options, &finished);
            of_scale.extend((story.scale() == scale).then_some(finished));
        }
        stories.next()
    };
    run_all(next, |story| {
        let finished = run(world, story.seed, story.scale(), None);
        (story, finished)
    });
    (part, of_scale)
}

fn parts(path: &Path) -> Result<Vec<Part>> {
    if !path.exists() {
        return Ok(Vec::new());
    }
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {path:?}"))?;
    let parse = |line| serde_json::from_str(line).with_context(|| format!("a part in {path:?}"));
    text.lines().map(parse).collect()
}

fn append(path: &Path, part: &Part) -> Result<()> {
    let mut file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .with_context(|| format!("appending to {path:?}"))?;
    writeln!(file, "{}", serde_json::to_string(part)?)?;
    Ok(())
}
