//! Tests with small worlds: no rule is broken, faults have an effect, and runs are deterministic.

use std::sync::LazyLock;
use std::time::Duration;

use tribune_sim::run::{WorldResult, run};
use tribune_sim::scenario::Scenario;
use tribune_sim::stats::Stats;
use tribune_sim::workload::{Scale, WORLDS, WorldName};

fn check(world: WorldName, seed: u64) -> WorldResult {
    println!("{} SEED={seed}", world.name());
    let duration = Duration::from_secs(5 * 60);
    let scenario = Scenario::default();
    run(
        world,
        seed,
        Scale {
            duration,
            operations: 8_000,
            scenario,
        },
        None,
    )
}

/// The seeds 1 to 6 of each kind of world.
static SMALL_WORLDS: LazyLock<Vec<(WorldName, [WorldResult; 6])>> = LazyLock::new(|| {
    WORLDS
        .map(|world| (world, [1, 2, 3, 4, 5, 6].map(|seed| check(world, seed))))
        .into()
});

#[test]
#[ignore = "a long simulation: needs seconds in a debug build"]
fn the_rules_hold_in_a_tiny_world_of_each_kind() {
    let scenario = Scenario {
        servers: Some(3),
        ..Scenario::default()
    };
    let scale = Scale {
        duration: Duration::from_secs(60),
        operations: 300,
        scenario,
    };
    std::thread::scope(|scope| {
        for world in WORLDS {
            scope.spawn(move || {
                let finished = run(world, 1, scale, None);
                assert_eq!(finished.violation, None, "{world:?}");
                assert!(finished.stats.acknowledged() > 0, "{world:?}");
            });
        }
    });
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn the_rules_hold_in_small_worlds() {
    for (world, results) in &*SMALL_WORLDS {
        let mut stats = Stats::default();
        for finished in results {
            assert_eq!(
                finished.violation, None,
                "{world:?}, seed {}",
                finished.seed
            );
            stats.add(&finished.stats);
        }
        assert!(stats.acknowledged() > 12_000, "{stats:?}");
    }
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn two_runs_of_a_seed_are_the_same_event_for_event() {
    for (world, [.., first, other]) in &*SMALL_WORLDS {
        let second = check(*world, first.seed);
        assert_eq!(first.trace, second.trace);
        assert_eq!(first.stats, second.stats);
        assert_ne!(first.trace, other.trace);
    }
}

/// Runs worlds until each of these faults has had an effect, and one in the middle of something.
fn assert_faults(world: WorldName, wanted: &[&str]) {
    let mut all = Stats::default();
    let has_all = (10..24).any(|seed| {
        all.add(&check(world, seed).stats);
        let has_effect = |name: &&str| all.faults.get(*name).is_some_and(|(count, _)| *count > 0);
        wanted.iter().all(has_effect) && all.faults.values().any(|(_, during)| *during > 0)
    });
    assert!(has_all, "one of {wanted:?} had no effect: {:?}", all.faults);
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn every_kind_of_fault_affects_a_server() {
    let wanted = [
        "disk: full",
        "disk: read failed",
        "disk: sync failed",
        "disk: write failed",
        "end within recovery",
        "killed",
        "monotonic clock jumped",
        "power lost",
        "power loss: write lost",
        "power loss: write kept",
        "process paused",
        "slow disk",
        "wall clock jumped",
    ];
    assert_faults(WorldName::Server, &wanted);
}

#[test]
#[ignore = "needs the optimised simulator: cargo xtask sim --tests"]
fn every_kind_of_fault_affects_an_agent() {
    let wanted = [
        "disk: full",
        "ended within a save",
        "killed",
        "machine suspended with its clock",
        "machine suspended with a notification",
        "monotonic clock jumped",
        "power lost",
        "process paused",
        "read slow, with old data",
        "save failed",
        "external write: node removed",
        "external write: tags changed",
        "wall clock jumped",
        "write done, answer lost",
        "write given up, done later",
        "write lost",
        "write refused",
    ];
    assert_faults(WorldName::Agent, &wanted);
}
