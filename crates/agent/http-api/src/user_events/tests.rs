//! Tests of the list of recent user events.

use super::*;

fn event(name: &str) -> UserEvent {
    UserEvent {
        name: name.into(),
        ..UserEvent::default()
    }
}

#[test]
fn the_ring_drops_the_oldest_events() {
    let ring = EventRing::default();
    ring.push(event("first"));
    for _ in 0..EVENTS_MAX {
        ring.push(event("a"));
    }
    assert_eq!(ring.list("").len(), EVENTS_MAX);
    assert!(ring.list("first").is_empty());
}
