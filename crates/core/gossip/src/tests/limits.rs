//! What anybody can send to a pool without a key: none of it may cost much or last.

use super::state_envelope;
use super::world::{World, address, seconds};
use crate::wire::message::{Accusation, Alive, Message};
use crate::wire::msgpack::Writer;
use crate::wire::serf::{LeaveIntent, SerfState};
use crate::wire::stream::NODES_MAX;
use crate::*;

/// A pool of two nodes that has nothing to tell.
fn quiet_world() -> World {
    let mut world = World::new(0);
    world.start(2);
    world.run(seconds(30.0));
    world
}

fn send(world: &mut World, message: &Message<'_>) {
    let bytes = state_envelope().seal_packet(message.encode(), [0; 12]);
    world.step(
        0,
        Input::Packet {
            from: address(7),
            bytes,
        },
    );
}

fn user_event(time: u8, payload: u8) -> Vec<u8> {
    [
        b"\x03\x82\xa5LTime",
        &[time][..],
        b"\xa7Payload\xa1",
        &[payload],
    ]
    .concat()
}

fn query(time: u8) -> Vec<u8> {
    [b"\x04\x81\xa5LTime", &[time][..]].concat()
}

#[test]
fn an_intent_about_an_impossible_name_is_not_kept() {
    let mut world = quiet_world();
    let node = "x".repeat(100_000);
    let intent = LeaveIntent {
        time: 9,
        node: &node,
        prune: false,
    };
    assert!(!members::on_leave_intent(
        &mut world.nodes[0].pool.state,
        &intent
    ));
}

#[test]
fn an_accusation_that_fits_into_no_packet_is_ignored() {
    let mut world = quiet_world();
    let from = "x".repeat(60_000);
    let accusation = Accusation {
        incarnation: 1,
        node: "n1",
        from: &from,
    };
    send(&mut world, &Message::Suspect(accusation));
    send(&mut world, &Message::Dead(accusation));
    assert!(world.nodes[0].pool.state.broadcasts.is_empty());
    assert!(world.is_converged(2));
}

#[test]
fn a_list_of_members_that_comes_twice_is_refused() {
    let state = SerfState {
        status_times: vec![("n1", 1)],
        left: vec!["n2"],
        ..Default::default()
    };
    let bytes = state.encode();
    for (key, value_bytes) in [("StatusLTimes", 5), ("LeftMembers", 4)] {
        let at = bytes
            .windows(key.len())
            .position(|part| part == key.as_bytes())
            .unwrap()
            - 1;
        let field = &bytes[at..][..1 + key.len() + value_bytes];
        let mut repeated = [&bytes[..], field].concat();
        // The number of fields.
        repeated[1] += 1;
        assert_eq!(
            SerfState::decode(&repeated),
            Err(WireError::Malformed("a list appears twice"))
        );
    }
}

#[test]
fn a_short_message_does_not_become_a_large_one() {
    let packed = weezl::encode::Encoder::new(weezl::BitOrder::Lsb, 8).encode(&[0xc0; 4 << 20]);
    let mut message = vec![9];
    Writer::new(&mut message)
        .map(1)
        .text("Buf")
        .bytes(&packed.unwrap());
    assert!(message.len() < 10_000);
    let opened = wire::envelope::Envelope::new("", Keyring::default()).open_stream(&message, true);
    assert_eq!(
        opened,
        Err(WireError::Malformed("too large when decompressed"))
    );
}

#[test]
fn a_message_that_cannot_be_remembered_is_not_passed_on() {
    let mut world = quiet_world();
    let state = &mut world.nodes[0].pool.state;
    // As many events as are remembered, all later than the query.
    for time in 100..120 {
        for name in 0..=255 {
            messages::on_message(state, &user_event(time, name)).unwrap();
        }
    }
    state.broadcasts = Default::default();
    messages::on_message(state, &query(1)).unwrap();
    assert!(!state.broadcasts.is_empty());
    state.broadcasts = Default::default();
    messages::on_message(state, &query(1)).unwrap();
    messages::on_message(state, &user_event(99, 0)).unwrap();
    assert!(state.broadcasts.is_empty());
}

#[test]
fn intents_above_the_limit_are_not_passed_on() {
    let mut world = quiet_world();
    let state = &mut world.nodes[0].pool.state;
    for number in 0..5000 {
        let node = format!("x{number}");
        let intent = LeaveIntent {
            time: 9,
            node: &node,
            prune: false,
        };
        members::on_leave_intent(state, &intent);
    }
    let intent = LeaveIntent {
        time: 9,
        node: "x4999",
        prune: false,
    };
    assert!(!members::on_leave_intent(state, &intent));
}

#[test]
fn impossible_times_and_long_events_are_refused() {
    let mut world = quiet_world();
    let state = &mut world.nodes[0].pool.state;
    let leave = LeaveIntent {
        time: u64::MAX,
        node: "n1",
        prune: false,
    }
    .encode();
    assert!(messages::on_message(state, &leave).is_err());
    assert!(state.members.clock.now() < 100);
    for (length, is_good) in [(EVENT_BYTES_MAX - 1, true), (EVENT_BYTES_MAX, false)] {
        let payload = &vec![0; length];
        let event = wire::serf::EventMessage {
            time: 2,
            name: "e",
            payload,
        }
        .encode();
        assert_eq!(messages::on_message(state, &event).is_ok(), is_good);
    }
}

#[test]
#[ignore = "a load test: needs ten seconds in a debug build"]
fn a_flood_of_nodes_stays_within_the_limits() {
    let mut world = quiet_world();
    let node = &mut world.nodes[0];
    for round in 0..3 {
        let state = &mut node.pool.state;
        for number in 0..NODES_MAX {
            let name = format!("{round}-{number}-{}", "x".repeat(200));
            let address = address(7);
            let versions = state::VERSIONS;
            let meta = &[0; 512];
            let alive = Alive {
                incarnation: 1,
                node: &name,
                address,
                meta,
                versions,
            };
            liveness::on_alive(state, &alive, broadcasts::Topic::Liveness);
        }
        // They are known, and the state still fits into a message that the others accept.
        assert_eq!(state.nodes.len() + 1, NODES_MAX);
        let effects = node
            .pool
            .step(world.now, Input::Join(JoinId(1), vec![address(1)]));
        let request = effects.into_iter().find_map(|effect| match effect {
            Effect::OpenStream { request, .. } => Some(request),
            _ => None,
        });
        let request = request.unwrap();
        assert!((10 << 20..STREAM_BYTES_MAX).contains(&request.len()));
        let state = &mut node.pool.state;
        let names: Vec<_> = state.nodes.iter().map(|(name, _)| name.clone()).collect();
        for name in names.iter().filter(|name| ***name != *"n1") {
            let accusation = Accusation {
                incarnation: 1,
                node: name,
                from: "n1",
            };
            liveness::on_dead(state, &accusation);
        }
        state.now += seconds(31.0);
        members::on_reap_due(state);
        assert_eq!(state.nodes.len(), 1);
        assert!(state.broadcasts.is_empty());
        assert!(node.pool.members().count() <= 2 * NODES_MAX);
    }
}

#[test]
fn a_part_of_the_state_begins_with_another_node_each_time() {
    let mut world = World::new(0);
    world.start(6);
    world.run(seconds(5.0));
    let nodes = &mut world.nodes[0].pool.state.nodes;
    let mut rng = rand_chacha::rand_core::SeedableRng::seed_from_u64(0);
    let mut first = std::collections::BTreeSet::new();
    for _ in 0..20 {
        assert_eq!(nodes.in_order().count(), 5);
        first.insert(nodes.in_order().next().unwrap().0.clone());
        nodes.next_to_probe(&mut rng);
    }
    assert_eq!(first.len(), 5);
}

#[test]
fn claims_about_one_node_do_not_keep_others_from_being_probed() {
    let mut world = World::new(0);
    world.start(6);
    world.run(seconds(5.0));
    let state = &mut world.nodes[0].pool.state;
    let mut probed = std::collections::BTreeSet::new();
    for _ in 0..20 {
        state.nodes.probe_soon("n1");
        let (name, _) = state.nodes.next_to_probe(&mut state.rng).unwrap();
        probed.insert(name);
    }
    assert_eq!(probed.len(), 5);
}

#[test]
fn no_claim_about_a_node_is_final() {
    let mut world = quiet_world();
    let half = 1 << 31;
    for incarnation in [
        half - 1,
        half,
        half + 1,
        u32::MAX - 1,
        u32::MAX,
        0,
        1,
        half,
        u32::MAX,
    ] {
        send(
            &mut world,
            &Message::Dead(Accusation {
                incarnation,
                node: "n1",
                from: "n2",
            }),
        );
        world.run(seconds(3.0));
        assert!(world.is_converged(2), "{incarnation}");
    }
    world.step(1, Input::SetTags(Tags::default()));
    let has_changed = |world: &World| {
        let mut members = world.nodes[0].pool.members();
        members.any(|member| *member.name == *"n1" && member.tags == Tags::default())
    };
    world.run_until(seconds(2.0), has_changed);
}
