//! The clocks of the simulated machine of an agent.

use std::time::Duration;

use tribune_sim::agent::machine::Host;

const fn secs(span: u64) -> Duration {
    Duration::from_secs(span)
}

#[test]
fn a_clock_has_its_own_speed_and_stops_during_suspend() {
    let mut host = Host::new(1200);
    host.start(secs(10));
    assert_eq!(host.clock(secs(20)), secs(12));
    let due = host.time_of(secs(24));
    assert!(host.clock(due) >= secs(24) && due <= secs(31));
    host.suspend(secs(20), secs(120));
    assert_eq!(
        (host.clock(secs(60)), host.clock(secs(130))),
        (secs(12), secs(24))
    );
}

#[test]
fn a_pause_counts_as_lost_at_least_by_its_length_and_at_most_since_the_last_step() {
    let mut host = Host::new(1000);
    host.start(secs(0));
    let begin = host.step(secs(10));
    host.pause(secs(20), secs(50));
    let end = host.step(secs(50));
    assert_eq!(begin.most_since(&end), secs(10));
    assert_eq!(begin.least_since(&end), secs(0));
}
