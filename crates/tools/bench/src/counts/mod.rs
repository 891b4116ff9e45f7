//! Counts what one operation costs on each main path. Unlike times, most counts are the same on a
//! busy machine, so `counts.txt` records them and CI compares. It also records the size of the
//! program's machine code.

mod meter;
pub mod paths;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tribune_bench::machine_code;
use tribune_bench::recorded_counts::{Counts, MACHINE_CODE, RECORDED, code_growth, growth};
use tribune_bench::samples::Samples;

use self::meter::Meter;
use self::paths::{PATHS, Workload};
use crate::Options;

const BATCHES: usize = 10;
const BATCH_OPERATIONS: u32 = 100;
const IDLE_PERIODS: usize = 5;
const IDLE_TIME: Duration = Duration::from_secs(1);

pub async fn run(options: &Options) -> Result<()> {
    let mut names = PATHS.map(|(path, _)| path).to_vec();
    names.push(MACHINE_CODE);
    for name in &options.only {
        ensure!(
            names.contains(&name.as_str()),
            "{name:?} is not one of {}",
            names.join(", ")
        );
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
    options
        .profiles
        .iter()
        .try_for_each(std::fs::create_dir_all)?;
    println!("| per operation | instructions | allocations | system calls | wake-ups |");
    println!("|---|--:|--:|--:|--:|");
    for (path, size) in PATHS.into_iter().filter(|(path, _)| is_chosen(path)) {
        let profile = options.profiles.as_ref().map(|folder| folder.join(path));
        let meter = Meter::callgrind(&options.program, profile)?;
        let counts = measure(path, size, &options.program, meter).await?;
        let Counts {
            instructions,
            allocations,
            system_calls,
            ..
        } = counts;
        let wake_ups = measure(
            path,
            size,
            &options.program,
            Meter::native(&options.program)?,
        )
        .await?
        .wake_ups;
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
    let mut workload = Workload::start(path, size, program, &meter.program())
        .await
        .context(path.to_owned())?;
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
    // Idle periods come last, when the work of the start is over.
    let mut idle_periods = Vec::new();
    for _ in 0..IDLE_PERIODS {
        tokio::time::sleep(IDLE_TIME).await;
        idle_periods.push(meter.take()?);
    }
    let samples = Samples {
        batch_operations: BATCH_OPERATIONS,
        batches,
        idle_periods,
    };
    Ok(samples.per_operation())
}
