//! A pool that begins to encrypt, and changes its key.

use super::world::{World, config, seconds};
use crate::*;

const NODES: usize = 12;

fn keyring(verifies_incoming: bool, verifies_outgoing: bool) -> Keyring {
    Keyring {
        verifies_incoming,
        verifies_outgoing,
        ..GossipKey::new(&[1; 32]).into()
    }
}

fn ask(world: &mut World, node: usize, action: KeyAction, key: u8) {
    let request = KeyRequest {
        action,
        key: vec![key; 32],
    };
    world.step(
        node,
        Input::AskKeys {
            id: 7,
            request,
            relay_factor: 2,
        },
    );
    world.run(seconds(3.0));
}

/// One node after the other carries out the request, slowly.
fn carry_out(world: &mut World) {
    for node in 0..NODES {
        let [(asker, request)] = std::mem::take(&mut world.nodes[node].key_requests)
            .try_into()
            .unwrap();
        let keyring = world.nodes[node].pool.state.envelope.keyring.clone();
        let keys = keyring.keys_after(request.action, &request.key).unwrap();
        world.step(node, Input::SetKeyring(Keyring { keys, ..keyring }));
        world.step(node, Input::AnswerKeys(asker, KeyAnswer::default()));
        world.run(seconds(2.0));
    }
}

#[test]
fn a_pool_begins_to_encrypt_and_changes_its_key_without_a_failure() {
    let mut world = World::converged(0, NODES, config);
    for step in [
        keyring(false, false),
        keyring(false, true),
        keyring(true, true),
    ] {
        for node in 0..NODES {
            world.step(node, Input::SetKeyring(step.clone()));
            world.run(seconds(2.0));
        }
    }
    // The answer of this node needs a relay.
    world.network.is_open = |from, to| ((from, to) != (5, 0), true);
    for (action, key) in [
        (KeyAction::Install, 2),
        (KeyAction::Use, 2),
        (KeyAction::Remove, 1),
    ] {
        ask(&mut world, 0, action, key);
        carry_out(&mut world);
        assert_eq!(
            std::mem::take(&mut world.nodes[0].key_answers).len(),
            NODES,
            "{action:?}"
        );
    }
    for node in &world.nodes {
        assert_eq!(
            node.pool.state.envelope.keyring,
            GossipKey::new(&[2; 32]).into()
        );
        assert_eq!(node.failures, []);
        assert!(
            !node
                .notices
                .iter()
                .any(|notice| matches!(notice, Notice::Refused { .. }))
        );
    }
}

#[test]
fn a_node_that_accepts_plain_text_spreads_no_request_about_keys() {
    let mut world = World::converged(0, NODES, config);
    for node in 0..NODES {
        world.step(node, Input::SetKeyring(keyring(node > 0, true)));
    }
    ask(&mut world, 0, KeyAction::Install, 9);
    // A stranger sends it the same, also to relay.
    let (asker, request) = world.nodes[0].key_requests[0].clone();
    let query = request.encode(&asker, "stranger");
    for message in [wire::query::relayed(world.nodes[1].address, &query), query] {
        let stranger = wire::envelope::Envelope::new(DEFAULT_LABEL, Keyring::default());
        let bytes = stranger.seal_packet(wire::message::Message::User(&message).encode(), [0; 12]);
        world.step(
            0,
            Input::Packet {
                from: world.nodes[2].address,
                bytes,
            },
        );
    }
    world.run(seconds(3.0));
    let requests: Vec<usize> = world
        .nodes
        .iter()
        .map(|node| node.key_requests.len())
        .collect();
    assert_eq!((requests[0], requests.iter().sum()), (2, 2));
    let refused = keyring(false, true).keys_after(request.action, &request.key);
    assert_eq!(refused, Err(KeyError::PartlyEncrypted));
}

#[test]
fn members_without_keys_pass_on_only_a_request_for_the_list() {
    for (action, expected) in [(KeyAction::List, NODES), (KeyAction::Install, 1)] {
        let mut world = World::converged(0, NODES, config);
        let address = Some(world.nodes[1].address);
        let asker = QueryOrigin {
            time: 1,
            id: 7,
            address,
            relay_factor: 0,
        };
        let query = KeyRequest {
            action,
            key: Vec::new(),
        }
        .encode(&asker, "consul");
        let envelope = wire::envelope::Envelope::new(DEFAULT_LABEL, Keyring::default());
        let bytes = envelope.seal_packet(wire::message::Message::User(&query).encode(), [0; 12]);
        world.step(
            0,
            Input::Packet {
                from: world.nodes[1].address,
                bytes,
            },
        );
        world.run(seconds(3.0));
        let reached = world
            .nodes
            .iter()
            .filter(|node| !node.key_requests.is_empty())
            .count();
        assert_eq!(reached, expected, "{action:?}");
    }
}
