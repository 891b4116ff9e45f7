//! The diagnosis does not depend on the order of the rules. Every diagnosis in these tests is also
//! made with shuffled rules, and this file adds worlds in which many rules find something at once.

use tribune_diagnosis::facts::{
    CopyState, DiskFault, OtherDatacenter, Probe, ProbeOutcome, ServerHealth,
};
use tribune_diagnosis::{RULES, diagnose_by};
use tribune_outcomes::{Cause, Part, TokenUse};

use super::*;

const SHUFFLES: u64 = 4;

/// A small generator with a fixed seed, so that a failure repeats.
///
/// Source: the constants of Knuth's MMIX.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % limit
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.get(self.below(choices.len())).unwrap().clone()
    }

    fn one_in(&mut self, chances: usize) -> bool {
        self.below(chances) == 0
    }
}

pub fn assert_independent_of_order(
    expected: &Diagnosis,
    facts: &Facts,
    history: &History,
    viewer: Viewer<'_>,
) {
    let mut rules = RULES.to_vec();
    rules.reverse();
    for seed in 0..SHUFFLES {
        assert_eq!(
            &diagnose_by(&rules, facts, history, viewer),
            expected,
            "shuffle {seed}"
        );
        let mut rng = SeededRng(seed ^ facts.now_ms);
        for last in 1..rules.len() {
            rules.swap(last, rng.below(last + 1));
        }
    }
}

const NODES: [&str; 6] = ["s1", "s2", "s3", "n1", "n2", "n3"];
const SERVICES: [&str; 4] = ["web", "api", "db", "gone"];

fn break_catalog(world: &mut World, rng: &mut SeededRng) {
    for _ in 0..6 {
        let status = rng.pick(&["passing", "passing", "warning", "critical"]);
        world.set_with_sidecar(rng.pick(&NODES), rng.pick(&["web", "api", "db"]), status);
    }
    for check in ["serfHealth", "disk", "_node_maintenance"] {
        if rng.one_in(2) {
            world.set_node(rng.pick(&NODES), check, "critical");
        }
    }
}

fn break_agents(world: &mut World, rng: &mut SeededRng) {
    let mut servers = Vec::new();
    for name in NODES {
        let is_server = name.starts_with('s');
        world.agents.push(RunningAgent {
            name: name.to_owned(),
            is_server,
            disk: (is_server && rng.one_in(4))
                .then(|| rng.pick(&[DiskFault::Full, DiskFault::Stalled])),
            cut_off: (!is_server && rng.one_in(4)).then_some(Cause::TlsFailed),
            certificate_end: rng.one_in(4).then(|| "2026-01-05".to_owned()),
            has_refused_token: rng.one_in(4),
            clock_offset_s: rng.pick(&[0, 0, 0, 300]),
            ..RunningAgent::default()
        });
        if is_server {
            servers.push(ServerHealth {
                name: name.to_owned(),
                is_voter: true,
                is_alive: !rng.one_in(4),
                is_healthy: true,
                missing_entries: 0,
            });
        }
    }
    world.leader.servers = Ok(servers);
}

fn break_requests(world: &mut World, rng: &mut SeededRng) {
    let token = TokenUse::Agent;
    let causes = [
        Cause::Unknown,
        Cause::NoInstance,
        Cause::NoLeader,
        Cause::ConnectionRefused,
        Cause::DiskFull,
        Cause::TokenNotFound { token },
        Cause::ClockOffset { seconds: 300 },
    ];
    let jobs = [
        Part::AntiEntropy,
        Part::Disk,
        Part::Clock,
        Part::HttpApi,
        Part::ServerConnection,
    ];
    for _ in 0..5 {
        world.fail_calls(rng.pick(&SERVICES), rng.pick(&SERVICES));
        let part = rng.pick(&[Part::Dns, Part::Route, Part::MeshCalls]);
        world.report(
            rng.pick(&NODES),
            part,
            rng.pick(&SERVICES),
            rng.pick(&causes),
        );
        world.report(rng.pick(&NODES), rng.pick(&jobs), "", rng.pick(&causes));
    }
}

fn break_federation(world: &mut World, rng: &mut SeededRng) {
    let probe = Probe {
        asked_at_ms: world.now_ms,
        outcome: rng.pick(&[ProbeOutcome::Answered, ProbeOutcome::Silent]),
    };
    world.federation.others = vec![OtherDatacenter {
        name: "west".to_owned(),
        probe: Some(probe),
    }];
    world.federation.is_primary_disputed = rng.one_in(2);
    world.federation.copies = vec![CopyState {
        subject: "tokens".to_owned(),
        source: "west".to_owned(),
        follows_primary: true,
        failure: Some("it is refused".to_owned()),
        ..CopyState::default()
    }];
}

#[test]
fn worlds_with_many_faults_have_one_diagnosis_with_unique_ids() {
    for seed in 0..200 {
        let mut rng = SeededRng(seed);
        let mut world = World::formed();
        world.now_ms += seed;
        break_catalog(&mut world, &mut rng);
        break_agents(&mut world, &mut rng);
        break_requests(&mut world, &mut rng);
        break_federation(&mut world, &mut rng);
        if rng.one_in(5) {
            world.leader = LeaderFacts::absent(Reason::Electing.into());
        }

        let diagnosis = world.diagnose();
        let ids: BTreeSet<_> = diagnosis
            .problems
            .iter()
            .map(|problem| &problem.id)
            .collect();
        assert!(ids.len() > 1, "seed {seed}");
        assert_eq!(ids.len(), diagnosis.problems.len(), "seed {seed}");
    }
}
