//! Plays the recordings of a real Consul against Tribune and compares the answers. The printed
//! numbers are the measure of compatibility. There are no exceptions for known differences, and
//! each recording is played once.

mod corpus;
mod play;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use tribune_testkit::recording::Transcript;

use self::corpus::Numbers;
use self::play::Outcome;
use crate::{parallel, workspace};

#[derive(Args)]
pub struct Options {
    /// Compare the exchanges that need this capability, or `all`
    #[arg(long, default_value = "engine")]
    capability: String,
    /// Play only this file (`kv/basic`), or all with this prefix (`kv/`)
    #[arg(long)]
    file: Vec<String>,
    /// Explain the first differences of each failing exchange
    #[arg(long)]
    diff: bool,
    /// Explain every difference, and name the exchanges that pass
    #[arg(long)]
    verbose: bool,
    /// Add passing exchanges to the list of those that must pass
    #[arg(long)]
    update: bool,
    /// Fail below 98 % of all or 90 % of a file; of `random`, 98.5 % of all or 96 % of a noun.
    /// With `all`, it applies to `engine` and `random`
    #[arg(long)]
    floor: bool,
    /// Agents at a time
    #[arg(long, default_value_t = 3)]
    jobs: usize,
    /// Test this program instead of building one
    #[arg(long)]
    program: Option<PathBuf>,
}

/// The compared exchanges of each file.
type Played = BTreeMap<String, Vec<Outcome>>;

pub fn run(options: &Options) -> Result<()> {
    corpus::check_manifest()?;
    let mut transcripts = corpus::transcripts()?;
    let judged = corpus::judged(&transcripts, &options.capability)?;
    let floors = if options.floor {
        floors(&transcripts, &options.capability)?
    } else {
        vec![]
    };
    transcripts.retain(|Transcript { name, .. }| {
        judged.contains_key(name)
            && (options.file.is_empty() || options.file.iter().any(|file| name.starts_with(file)))
    });
    ensure!(
        !transcripts.is_empty(),
        "no file has an exchange of that kind"
    );
    let program = workspace::program_or(options.program.as_deref())?;
    let play = |transcript: &Transcript| {
        let mut outcomes = play::play(&program, transcript);
        outcomes.retain(|outcome| judged[&transcript.name].contains(&outcome.number));
        outcomes
    };
    let names = transcripts.iter().map(|transcript| transcript.name.clone());
    let played: Played = names
        .zip(parallel::map(&transcripts, options.jobs, play))
        .collect();
    let broken = broken_promises(&played, &corpus::passing()?);
    report(&played, options);
    if options.update {
        let added = corpus::add_passing(&passed(&played))?;
        println!("{added} exchanges added to those that must pass");
    }
    for (file, numbers) in &broken {
        println!("must pass but does not: {file} {}", corpus::ranges(numbers));
        for outcome in played[file]
            .iter()
            .filter(|outcome| numbers.contains(&outcome.number))
        {
            for difference in outcome.differences.iter().take(DIFFERENCES_SHOWN) {
                println!("  {}: {difference}", outcome.number);
            }
        }
    }
    ensure!(
        broken.is_empty(),
        "an exchange that passed before does not pass"
    );
    floors
        .iter()
        .try_for_each(|(exchanges, floor)| check_floor(&played, exchanges, floor))
}

/// The floors that apply to a capability, each with the exchanges that it counts.
fn floors(transcripts: &[Transcript], capability: &str) -> Result<Vec<(Numbers, Floor)>> {
    let floors = match capability {
        corpus::ALL => vec![("engine", CHOSEN_FLOOR), ("random", RANDOM_FLOOR)],
        "random" => vec![(capability, RANDOM_FLOOR)],
        _ => vec![(capability, CHOSEN_FLOOR)],
    };
    floors
        .into_iter()
        .map(|(name, floor)| Ok((corpus::judged(transcripts, name)?, floor)))
        .collect()
}

/// The exchanges with correct answers.
fn passed(played: &Played) -> Numbers {
    let numbers = |outcomes: &Vec<Outcome>| {
        let good = outcomes
            .iter()
            .filter(|outcome| outcome.differences.is_empty());
        good.map(|outcome| outcome.number).collect()
    };
    played
        .iter()
        .map(|(file, outcomes)| (file.clone(), numbers(outcomes)))
        .collect()
}

/// The failed exchanges that must pass.
fn broken_promises(played: &Played, promised: &Numbers) -> Numbers {
    let mut broken = Numbers::new();
    for (file, outcomes) in played {
        let Some(promised) = promised.get(file) else {
            continue;
        };
        for outcome in outcomes
            .iter()
            .filter(|outcome| !outcome.differences.is_empty())
        {
            if promised.contains(&outcome.number) {
                broken
                    .entry(file.clone())
                    .or_default()
                    .insert(outcome.number);
            }
        }
    }
    broken
}

fn report(played: &Played, options: &Options) {
    let mut all = 0;
    let mut good = 0;
    for (file, outcomes) in played {
        let failed = outcomes
            .iter()
            .filter(|outcome| !outcome.differences.is_empty());
        let failed: BTreeSet<usize> = failed.map(|outcome| outcome.number).collect();
        let kept = outcomes.len() - failed.len();
        let tail = if failed.is_empty() {
            String::new()
        } else {
            format!("  differ: {}", corpus::ranges(&failed))
        };
        println!("{file:<24} {kept:>3}/{:<3}{tail}", outcomes.len());
        all += outcomes.len();
        good += kept;
        let mut said: &[String] = &[];
        for outcome in outcomes {
            explain(file, outcome, said, options);
            said = &outcome.differences;
        }
    }
    let share = percent(good, all);
    println!(
        "{}: {good} of {all} exchanges as recorded ({share})",
        options.capability
    );
}

/// Prints the differences, unless the exchange before had the same.
fn explain(file: &str, outcome: &Outcome, said: &[String], options: &Options) {
    let Outcome {
        number,
        line,
        title,
        differences,
    } = outcome;
    let title: String = title.chars().take(TITLE_CHARS_MAX).collect();
    let shown = match (options.verbose, options.diff) {
        (true, _) => usize::MAX,
        (false, true) if !differences.is_empty() => DIFFERENCES_SHOWN,
        _ => return,
    };
    let verdict = if differences.is_empty() {
        "pass"
    } else {
        "DIFF"
    };
    println!("  {verdict} {file} {number} (line {line}) {title}");
    if !differences.is_empty() && differences == said {
        println!("       the same");
        return;
    }
    for difference in differences.iter().take(shown) {
        println!("       {difference}");
    }
    if differences.len() > shown {
        println!("       and {} more", differences.len() - shown);
    }
}

/// Fails if too few of all exchanges pass, or too few of one group: a file, or the random files of
/// one noun.
fn check_floor(played: &Played, counted: &Numbers, floor: &Floor) -> Result<()> {
    let mut groups = BTreeMap::<&str, (usize, usize)>::new();
    for (file, outcomes) in played {
        let Some(numbers) = counted.get(file) else {
            continue;
        };
        let outcomes = outcomes
            .iter()
            .filter(|outcome| numbers.contains(&outcome.number));
        let good = outcomes
            .filter(|outcome| outcome.differences.is_empty())
            .count();
        // `random/kv` of `random/kv7`, and any other file's own name.
        for group in [file.trim_end_matches(|c: char| c.is_ascii_digit()), ALL] {
            let (kept, of_group) = groups.entry(group).or_default();
            *kept += good;
            *of_group += numbers.len();
        }
    }
    let mut low = Vec::new();
    for (group, (kept, all)) in groups {
        let least = if group == ALL {
            floor.total_permille
        } else {
            floor.group_permille
        };
        if kept * 1000 < all * least {
            low.push(format!("{group} {}", percent(kept, all)));
        }
    }
    ensure!(low.is_empty(), "below the floor: {}", low.join(", "));
    Ok(())
}

/// With one digit, rounded down, so that 98.0 % is really reached.
fn percent(part: usize, whole: usize) -> String {
    let tenths = (part * 1000).checked_div(whole).unwrap_or_default();
    format!("{}.{} %", tenths / 10, tenths % 10)
}

/// The required share, in thousandths.
struct Floor {
    /// Of all compared exchanges.
    total_permille: usize,
    /// Of the exchanges of each group.
    group_permille: usize,
}

/// The group of all exchanges.
const ALL: &str = "all";
/// For hand-written recordings.
const CHOSEN_FLOOR: Floor = Floor {
    total_permille: 980,
    group_permille: 900,
};
/// For random ones, which are many for each noun.
const RANDOM_FLOOR: Floor = Floor {
    total_permille: 985,
    group_permille: 960,
};
/// Enough to recognise the kind of difference.
const DIFFERENCES_SHOWN: usize = 4;
/// A request may be pages long.
const TITLE_CHARS_MAX: usize = 100;
