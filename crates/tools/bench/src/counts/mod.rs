//! Counts what one operation costs on each main path. Unlike times, most counts are the same on a
//! busy machine, so `counts.txt` records them and CI compares. It also records the size of the
//! program's machine code.

mod machine_code;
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
/// The name of the size of the machine code, in `counts.txt` and for `--only`.
const MACHINE_CODE: &str = "machine-code";
const RECORDED: &str = include_str!("../../counts.txt");

pub async fn run(options: &Options) -> Result<()> {
    let mut names = PATHS.map(|(path, _)| path).to_vec();
    names.push(MACHINE_CODE);
    for name in &options.only {
        ensure!(names.contains(&name.as_str()), "{name:?} is not one of {}", names.join(", "));
    }
    let is_chosen =
        |name: &str| options.only.is_empty() || options.only.iter().any(|only| only == name);
    let mut grown = Vec::new();
    if is_chosen(MACHINE_CODE) {
        let bytes = machine_code::size_in_bytes(&options.program)?;
        println!("machine code: {bytes} bytes\n");
        grown.extend(code_growth(RECORDED, bytes)?);
    }
    tribune_testkit::command("valgrind")
        .arg("--version")
        .output()
        .context("counting needs Valgrind: install it")?;
    options.profiles.iter().try_for_each(std::fs::create_dir_all)?;
    println!("| per operation | instructions | allocations | system calls | wake-ups |");
    println!("|---|--:|--:|--:|--:|");
    for (path, size) in PATHS.into_iter().filter(|(path, _)| is_chosen(path)) {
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
    let words = record(recorded, path);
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

/// Describes the size of the machine code, if it is too far above its record.
fn code_growth(recorded: &str, bytes: u32) -> Result<Option<String>> {
    let words = record(recorded, MACHINE_CODE);
    ensure!(words.len() > 2, "counts.txt needs a size and a reason for {MACHINE_CODE}");
    let before: f64 = words[1].parse()?;
    if f64::from(bytes) <= before * GROWTH_MAX {
        return Ok(None);
    }
    Ok(Some(format!("the machine code has grown from {before} to {bytes} bytes")))
}

/// The words of the line that starts with this name.
fn record<'a>(recorded: &'a str, name: &str) -> Vec<&'a str> {
    let line = recorded.lines().find(|line| line.split(' ').next() == Some(name));
    line.unwrap_or_default().split_whitespace().collect()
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

    #[test]
    fn the_machine_code_may_grow_by_five_percent_and_needs_a_reason() {
        assert_eq!(code_growth("machine-code 1000 why", 1050).unwrap(), None);
        assert!(code_growth("machine-code 1000 why", 1051).unwrap().is_some());
        assert!(code_growth("machine-code 1000", 1000).is_err());
        assert_eq!(code_growth(RECORDED, 1).unwrap(), None);
    }
}
