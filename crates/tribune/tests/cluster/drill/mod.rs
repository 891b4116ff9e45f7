//! A seeded drill on a cluster from `setup`: operator actions and faults in random order, and the
//! promises about configuration and backups after each. A new feature adds its rows to `STEPS`.
//!
//! `SEED` sets the first seed, and `DRILL_SECONDS` the time. `DRILL_STEPS` names the only steps to
//! draw, with commas. A seed repeats the order and the choices, but not the timing.
//!
//! A second drill, in `status/`, tests what `tribune status` reports.

mod actions;
mod datacenter;
mod faults;
mod promises;
mod rng;
mod site;
mod status;

use std::time::{Duration, Instant};

use self::site::Site;
use crate::env_number;

type Step = (&'static str, fn(&mut Site));

const STEPS: &[Step] = &[
    ("push", actions::push),
    ("bad-push", actions::bad_push),
    ("rival-push", actions::rival_push),
    ("steps", actions::steps),
    ("bad-steps", actions::bad_steps),
    ("undo", actions::undo),
    ("slips", actions::slips),
    ("purge", actions::purge),
    ("backup", actions::backup),
    ("restore", actions::restore),
    ("restore-prefix", actions::restore_prefix),
    ("rotate", actions::rotate),
    ("replace-server", actions::replace_server),
    ("add-agent", actions::add_agent),
    ("reinstall-agent", actions::reinstall_agent),
    ("narrow-token", actions::narrow_token),
    ("login", actions::login),
    ("expiring-token", actions::expiring_token),
    ("renew-certificate", actions::renew_certificate),
    ("add-datacenter", datacenter::add),
    ("push-everywhere", datacenter::push_everywhere),
    ("lose-datacenter", datacenter::lose),
    ("kill-agent", faults::kill_agent),
    ("lose-canary", faults::lose_canary),
    ("kill-server", faults::kill_server),
    ("pause", faults::pause),
    ("full-agent-disk", faults::full_agent_disk),
    ("full-server-disk", faults::full_server_disk),
    ("servers-down", faults::servers_down),
    ("servers-lost", faults::servers_lost),
];

/// Each seed gets a new cluster, and draws each step once.
#[test]
#[ignore = "needs root and dig"]
fn the_promises_hold_after_any_actions_and_faults() {
    let end = Instant::now() + Duration::from_secs(env_number("DRILL_SECONDS", 60));
    let chosen = std::env::var("DRILL_STEPS").ok();
    let is_chosen = |(name, _): &&Step| {
        chosen
            .iter()
            .all(|all| all.split(',').any(|it| it == *name))
    };
    for seed in (env_number("SEED", 1)..).take_while(|_| Instant::now() < end) {
        println!("SEED={seed}");
        let mut steps: Vec<_> = STEPS.iter().filter(is_chosen).collect();
        assert!(!steps.is_empty(), "DRILL_STEPS names no step");
        let mut site = Site::start(seed);
        while !steps.is_empty() {
            let (name, step) = steps.swap_remove(site.draw(steps.len()));
            println!(
                "SEED={seed} {name}, {:.0?} before the end",
                end - Instant::now()
            );
            step(&mut site);
            promises::check(&site);
            datacenter::allow_differences(&mut site, false);
            if Instant::now() >= end {
                break;
            }
        }
        if Instant::now() >= end {
            promises::check_after_expiry(&site);
        }
    }
}
