//! The drill for `tribune status`. Clients use a cluster from `setup` all the time, while random
//! faults and ordinary work hit it. `rules.rs` compares what they see with what `status` reports.
//!
//! The drill uses the program only from outside, so it can also judge another release. Its
//! variables are described in `docs/development/tests.md`.

mod causes;
mod clients;
mod cluster;
mod faults;
mod machine;
mod report;
mod rounds;
mod rules;
mod services;
mod tally;
mod watch;
mod work;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use self::faults::{Draw, FAULTS};
use self::rounds::Session;
use self::tally::{Tally, Violation};
use self::work::{WORK, Work};
use crate::env_number;

/// The name of the test below, with which it starts itself again.
const TEST: &str = "drill::status::status_reports_what_clients_see";
/// After this many rounds, the next seed gets a new cluster. That keeps a seed short to repeat.
const ROUNDS_PER_SEED: usize = 30;
/// One round in this many is ordinary work.
const ROUNDS_PER_WORK: usize = 5;

#[test]
#[ignore = "needs root, nft and libfaketime"]
fn status_reports_what_clients_see() {
    let Some(directory) = machine::own_directory() else {
        return machine::run_isolated(TEST);
    };
    machine::prepare().expect("a network and a firewall");
    let settings = Settings::from_environment();
    let mut tally = Tally::new(settings.evidence.clone());
    for seed in env_number("SEED", 1).. {
        tally.begin_seed(seed);
        if let Err(error) = run_seed(seed, &directory, &settings, &mut tally) {
            tally.add_violation(&Violation::DrillFailed(format!("{error:#}")), "");
        }
        if settings.is_over(&tally) {
            break;
        }
    }
    println!("{tally}");
    assert!(tally.has_passed(), "the drill has failed");
}

fn run_seed(seed: u64, directory: &Path, settings: &Settings, tally: &mut Tally) -> Result<()> {
    let mut session = Session::start(seed, directory).context("start the cluster")?;
    for _ in 0..ROUNDS_PER_SEED {
        let is_work = settings.faults.is_empty()
            || (!settings.work.is_empty() && session.rng.one_in(ROUNDS_PER_WORK));
        let has_recovered = if is_work {
            session.work_round(&settings.work, tally)?
        } else {
            session.fault_round(&settings.faults, tally)?
        };
        if !has_recovered || settings.is_over(tally) {
            break;
        }
    }
    Ok(())
}

struct Settings {
    end: Instant,
    keeps_going: bool,
    evidence: PathBuf,
    faults: Vec<(&'static str, Draw)>,
    work: Vec<(&'static str, Work)>,
}

impl Settings {
    fn from_environment() -> Settings {
        let default_evidence = Path::new(env!("CARGO_TARGET_TMPDIR")).join("drill");
        let settings = Settings {
            end: Instant::now() + Duration::from_secs(env_number("DRILL_SECONDS", 240)),
            keeps_going: env_number("DRILL_KEEP_GOING", 0) != 0,
            evidence: std::env::var_os("DRILL_EVIDENCE").map_or(default_evidence, PathBuf::from),
            faults: chosen_steps(FAULTS),
            work: chosen_steps(WORK),
        };
        let has_steps = !settings.faults.is_empty() || !settings.work.is_empty();
        assert!(has_steps, "DRILL_STEPS names no step");
        settings
    }

    fn is_over(&self, tally: &Tally) -> bool {
        Instant::now() >= self.end || (tally.has_violations() && !self.keeps_going)
    }
}

/// The steps that `DRILL_STEPS` names, or all of them.
fn chosen_steps<T: Copy>(steps: &[(&'static str, T)]) -> Vec<(&'static str, T)> {
    let Ok(names) = std::env::var("DRILL_STEPS") else {
        return steps.to_vec();
    };
    let is_named = |step: &(&str, T)| names.split(',').any(|name| name == step.0);
    steps.iter().copied().filter(is_named).collect()
}
