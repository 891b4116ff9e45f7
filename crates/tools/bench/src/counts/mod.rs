//! Counts what one operation costs on each main path. Unlike times, most counts are the same on a
//! busy machine, so `counts.txt` records them and CI compares.

mod meter;
pub mod paths;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use self::meter::{Counts, Meter};
use self::paths::{PATHS, Workload};
use crate::Options;

const BATCHES: usize = 3;
const BATCH_OPERATIONS: u32 = 150;
/// What the timers cost in this time is taken off each batch, in proportion.
const IDLE_TIME: Duration = Duration::from_secs(1);
const GROWTH_MAX: f64 = 1.05;
const RECORDED: &str = include_str!("../../counts.txt");

pub async fn run(options: &Options) -> Result<()> {
    let names = PATHS.map(|(path, _)| path);
    for name in &options.only {
        ensure!(names.contains(&name.as_str()), "{name:?} is not one of {}", names.join(", "));
    }
    tribune_testkit::command("valgrind")
        .arg("--version")
        .output()
        .context("counting needs Valgrind: install it")?;
    options.profiles.iter().try_for_each(std::fs::create_dir_all)?;
    println!("| per operation | instructions | allocations | system calls | wake-ups |");
    println!("|---|--:|--:|--:|--:|");
    let mut grown = Vec::new();
    for (path, size) in PATHS
        .into_iter()
        .filter(|(path, _)| options.only.is_empty() || options.only.iter().any(|name| name == path))
    {
        let profile = options.profiles.as_ref().map(|folder| folder.join(path));
        let meter = Meter::callgrind(&options.program, profile)?;
        let counts = measure(path, size, &options.program, meter).await?;
        let Counts { instructions, allocations, system_calls, .. } = counts;
        let wake_ups =
            measure(path, size, &options.program, Meter::native(&options.program)?).await?.wake_ups;
        println!(
            "| {path} | {instructions:.0} | {allocations:.1} | {system_calls:.1} | {wake_ups:.1} |"
        );
        grown.extend(growth(RECORDED, path, &counts)?);
    }
    ensure!(
        grown.is_empty(),
        "{}. Undo that, or update crates/tools/bench/counts.txt with the reason",
        grown.join("; ")
    );
    Ok(())
}

async fn measure(path: &str, size: usize, program: &Path, mut meter: Meter) -> Result<Counts> {
    let mut workload =
        Workload::start(path, size, program, &meter.program()).await.context(path.to_owned())?;
    workload.operate().await?;
    meter.take()?;
    let mut batches = Vec::new();
    for _ in 0..BATCHES {
        for _ in 0..BATCH_OPERATIONS {
            workload.operate().await?;
        }
        batches.push(meter.take()?);
    }
    meter.profile = None;
    // Measured last, when the work of the start is over.
    tokio::time::sleep(IDLE_TIME).await;
    let idle = meter.take()?;
    let median = |count: fn(&Counts) -> f64| {
        let mut all = Vec::from_iter(
            batches.iter().map(|it| count(it) - count(&idle) * it.seconds / idle.seconds),
        );
        all.sort_by(f64::total_cmp);
        all[BATCHES / 2] / f64::from(BATCH_OPERATIONS)
    };
    Ok(Counts {
        instructions: median(|it| it.instructions),
        allocations: median(|it| it.allocations),
        system_calls: median(|it| it.system_calls),
        wake_ups: median(|it| it.wake_ups),
        seconds: 0.0,
    })
}

/// Describes the counts that are too far above their record.
fn growth(recorded: &str, path: &str, counts: &Counts) -> Result<Vec<String>> {
    let line = recorded.lines().find(|line| line.split(' ').next() == Some(path));
    let words = Vec::from_iter(line.unwrap_or_default().split_whitespace());
    ensure!(words.len() > 4, "counts.txt needs three counts and a reason for {path}");
    let mut grown = Vec::new();
    for (name, now, before) in [
        ("instructions", counts.instructions, words[1]),
        ("allocations", counts.allocations, words[2]),
        ("system calls", counts.system_calls, words[3]),
    ] {
        if before != "-" && now > before.parse::<f64>()? * GROWTH_MAX {
            grown.push(format!("the {name} of {path} have grown from {before} to {now:.1}"));
        }
    }
    Ok(grown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_may_grow_by_five_percent_and_needs_a_reason() {
        let counts = Counts { instructions: 1050.0, allocations: 11.0, ..Counts::default() };
        let grown = |recorded| growth(recorded, "get", &counts).map(|all| all.len()).ok();
        let records = ["get 1000 11 - why", "get 999 10 - why", "get - 10 3 why", "get 1000 11 3"];
        assert_eq!(records.map(grown), [Some(0), Some(2), Some(1), None]);
    }
}
