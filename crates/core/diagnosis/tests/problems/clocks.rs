//! Servers whose clocks differ.

use tribune_api::time::GoTime;
use tribune_diagnosis::facts::RunningAgent;
use tribune_diagnosis::next_clock_offset_s;
use tribune_state::acl::Resource;

use super::World;

/// The first server leads.
fn world_with(offsets_s: &[i64]) -> World {
    let mut world = World::new();
    let server = |(number, offset_s): (u32, &i64)| RunningAgent {
        name: format!("s{number}"),
        is_server: true,
        clock_offset_s: *offset_s,
        ..RunningAgent::default()
    };
    world.agents = (1..).zip(offsets_s).map(server).collect();
    world
}

#[test]
fn the_server_whose_clock_differs_from_most_is_reported_even_if_it_leads() {
    let cases: [(&[i64], &str, &str); 3] = [
        (&[0, 0, 7200], "s3", "it is 7200 seconds ahead"),
        (&[0, 300, 300], "s1", "it is 300 seconds behind"),
        (&[0, -300], "s2", "it is 300 seconds behind"),
    ];
    for (offsets_s, name, cause) in cases {
        let mut world = world_with(offsets_s);
        let summary = format!("warning: The clock of the server {name} differs from the others.");
        assert_eq!(world.expect(&[&summary]).cause, cause);
        assert!(
            world
                .diagnose_with(&[(Resource::Service, "")])
                .problems
                .is_empty()
        );
    }
    world_with(&[0, 0, 0]).expect(&[]);
}

#[test]
fn the_first_server_to_notice_a_jump_of_the_leaders_clock_is_not_blamed() {
    let mut world = world_with(&[0, 0, 0]);
    world.expect(&[]);
    for follower in [1, 2] {
        world.now_ms += 4000;
        world.agents[follower].clock_offset_s = -7200;
        world.expect(&[]);
    }
    world.now_ms += 7000;
    world.expect(&["warning: The clock of the server s1 differs from the others."]);
}

#[test]
fn a_difference_of_up_to_a_minute_is_not_announced() {
    assert_eq!(next_clock_offset_s(0, &(100..=100), 160), 0);
    assert_eq!(next_clock_offset_s(0, &(100..=100), 161), -61);
}

#[test]
fn no_problem_begins_in_the_future_after_a_clock_is_set_back() {
    let mut world = world_with(&[0, 0, 7200]);
    world.now_ms += 3_600_000;
    world.diagnose();
    world.now_ms = super::START_MS;
    assert_eq!(
        world.diagnose().problems[0].since,
        GoTime::from_unix_ms(super::START_MS)
    );
}

#[test]
fn a_slow_answer_or_a_small_change_announces_no_new_offset() {
    assert_eq!(next_clock_offset_s(0, &(1000..=1500), 1001), 0);
    assert_eq!(next_clock_offset_s(0, &(1000..=1001), 700), 300);
    assert_eq!(next_clock_offset_s(300, &(1000..=1001), 699), 300);
    assert_eq!(next_clock_offset_s(300, &(1000..=1001), 1301), -300);
    assert_eq!(next_clock_offset_s(300, &(1000..=1001), 950), 0);
}
