//! Old roots of the built-in CA that are kept for another datacenter.

use tribune_diagnosis::facts::{OtherDatacenter, Probe, ProbeOutcome};
use tribune_state::acl::Resource;

use super::World;

const KEPT: &str = "warning: An old root of the built-in CA stays trusted for west.";

#[test]
fn a_root_that_is_kept_for_a_silent_datacenter_is_reported_to_operators() {
    let mut world = World::new();
    world.federation.awaited_by_ca = vec!["west".to_owned()];
    let west = |outcome| OtherDatacenter {
        name: "west".to_owned(),
        probe: Some(Probe {
            asked_at_ms: super::START_MS,
            outcome,
        }),
    };
    world.federation.others = vec![west(ProbeOutcome::Answered)];
    world.expect(&[]);

    world.federation.others = vec![west(ProbeOutcome::Silent)];
    world.expect(&["warning: The datacenter west does not answer.", KEPT]);

    // The WAN pool forgets the datacenter after three days.
    world.federation.others.clear();
    let problem = world.expect(&[KEPT]);
    assert_eq!(problem.command, "tribune operator datacenters");
    assert!(
        world
            .diagnose_with(&[(Resource::Service, "")])
            .problems
            .is_empty()
    );
}
