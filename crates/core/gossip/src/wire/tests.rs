//! Recorded messages of other programs, and arbitrary bytes.

use std::borrow::Cow;
use std::net::SocketAddr;

use proptest::prelude::*;

use super::envelope::{Envelope, GossipKey};
use super::message::{Accusation, Alive, IndirectPing, Message, Ping};
use super::serf::{EventMessage, JoinIntent, LeaveIntent, SerfMessage, SerfState};
use super::stream::{MessageEnd, NodeState, PushPull, State, StreamMessage};
use super::{WireError, packet};

/// Bytes of testdata/recorded.txt.
fn recorded(name: &str) -> Vec<u8> {
    let lines = include_str!("../../testdata/recorded.txt").lines();
    let mut found = lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let text = found.next().expect(name);
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    text.as_bytes().chunks(2).map(byte).collect()
}

fn envelope(label: &str, has_key: bool) -> Envelope {
    let bytes: Vec<u8> = (0..16).collect();
    Envelope::new(
        label,
        has_key.then(|| GossipKey::new(&bytes).unwrap()).into(),
    )
}

fn plain() -> Envelope {
    envelope("", false)
}

/// Node 1 is node1 on 127.0.9.1, and so on.
fn node(number: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 9, number], 7946))
}

fn ping<'a>(sequence: u32, target: &'a str, from: u8, source_node: &'a str) -> Ping<'a> {
    Ping {
        sequence,
        node: target,
        source: Some(node(from)),
        source_node,
    }
}

#[test]
fn packets_are_read_and_written_like_those_of_serf() {
    let accused = |incarnation, from| Accusation {
        incarnation,
        node: "node3",
        from,
    };
    let cases = [
        ("ping", vec![Message::Ping(ping(1, "node2", 1, "node1"))]),
        (
            "indirect-ping",
            vec![Message::IndirectPing(IndirectPing {
                ping: ping(11, "node3", 2, "node2"),
                target: node(3),
                wants_nack: true,
            })],
        ),
        ("nack", vec![Message::Nack(11)]),
        ("suspect", vec![Message::Suspect(accused(1, "node2"))]),
        (
            "ping-and-suspect",
            vec![
                Message::Ping(ping(13, "node3", 2, "node2")),
                Message::Suspect(accused(1, "node2")),
            ],
        ),
        ("dead", vec![Message::Dead(accused(1, "node2"))]),
        (
            "left",
            vec![Message::Dead(Accusation {
                incarnation: 2,
                node: "node2",
                from: "node2",
            })],
        ),
    ];
    for (name, expected) in cases {
        let bytes = recorded(name);
        let packet = plain().open_packet(&bytes).unwrap().into_owned();
        let parts = packet::split(&packet).unwrap();
        let read: Vec<_> = parts
            .iter()
            .map(|part| Message::decode(part).unwrap())
            .collect();
        assert_eq!(read, expected, "{name}");
        assert_eq!(
            packet::join(read.iter().map(Message::encode).collect()),
            packet,
            "{name}"
        );
    }
}

#[test]
fn a_direct_ack_has_a_coordinate() {
    let bytes = recorded("ack-with-coordinate");
    let origin = crate::Coordinate::default();
    let payload = origin.encode();
    assert_eq!(Message::decode(&bytes), Ok(Message::Ack(1, &payload)));
    assert_eq!(Message::Ack(1, &payload).encode(), bytes);
    assert_eq!(crate::Coordinate::decode(&payload), Ok(origin));
    assert!((0..payload.len()).all(|len| crate::Coordinate::decode(&payload[..len]).is_err()));
    assert_eq!(Message::Ack(11, &[]).encode(), recorded("stream-ack"));
}

#[test]
fn nodes_and_intents_travel_in_one_packet() {
    let bytes = recorded("alive-and-join-intent");
    let packet = plain().open_packet(&bytes).unwrap();
    let parts = packet::split(&packet).unwrap();
    let Message::Alive(second) = Message::decode(parts[1]).unwrap() else {
        panic!("no alive")
    };
    let meta = b"\xff\x81\xa4role\xa2db";
    let versions = [1, 5, 2, 2, 5, 5];
    let expected = Alive {
        incarnation: 1,
        node: "node2",
        address: node(2),
        meta,
        versions,
    };
    assert_eq!(second, expected);
    assert_eq!(Message::Alive(second).encode(), parts[1]);
    let Message::User(user) = Message::decode(parts[2]).unwrap() else {
        panic!("no intent")
    };
    let intent = JoinIntent {
        time: 1,
        node: "node2",
    };
    assert_eq!(SerfMessage::decode(user), Ok(SerfMessage::Join(intent)));
    assert_eq!(intent.encode(), user);
}

#[test]
fn messages_of_serf_are_recognised() {
    let leave = |time, prune| {
        SerfMessage::Leave(LeaveIntent {
            time,
            node: "node3",
            prune,
        })
    };
    let response = recorded("relay")[50..].to_vec();
    let event = EventMessage {
        time: 1,
        name: "deploy",
        payload: b"v1.2.3",
    };
    let cases = [
        ("leave-intent", leave(3, false)),
        ("prune-intent", leave(4, true)),
        ("user-event", SerfMessage::Event(event)),
        (
            "relay",
            SerfMessage::Relay {
                to: node(1),
                message: &response,
            },
        ),
    ];
    for name in ["query", "query-ack", "query-response"] {
        let bytes = recorded(name);
        let packet = plain().open_packet(&bytes).unwrap();
        let Message::User(user) = Message::decode(&packet).unwrap() else {
            panic!("{name}")
        };
        match SerfMessage::decode(user).unwrap() {
            SerfMessage::Query(query) => assert!(query.allows_rebroadcast && query.asker.time == 1),
            SerfMessage::QueryResponse(response) => assert_ne!(response.from, ""),
            other => panic!("{name}: {other:?}"),
        }
    }
    for (name, expected) in cases {
        let bytes = recorded(name);
        let packet = plain().open_packet(&bytes).unwrap();
        let Message::User(user) = Message::decode(&packet).unwrap() else {
            panic!("{name}")
        };
        let read = SerfMessage::decode(user).unwrap();
        assert_eq!(read, expected, "{name}");
        if let SerfMessage::Leave(intent) = read {
            assert_eq!(intent.encode(), user);
        }
        assert_eq!(
            SerfMessage::decode(&event.encode()),
            Ok(SerfMessage::Event(event))
        );
    }
}

#[test]
fn serf_members_exchange_their_state() {
    let bytes = recorded("push-pull-compressed");
    let opened = plain().open_stream(&bytes, true).unwrap();
    assert_eq!(opened, recorded("push-pull"));
    let StreamMessage::PushPull(exchange) = StreamMessage::decode(&opened).unwrap() else {
        panic!("no push/pull")
    };
    assert!(exchange.is_join);
    assert_eq!(exchange.nodes[0].state, State::Alive);
    assert_eq!(exchange.nodes[0].node.node, "node2");
    let state = SerfState::decode(exchange.user_state).unwrap();
    let status_times = vec![("node2", 0)];
    let expected = SerfState {
        time: 1,
        event_time: 1,
        query_time: 1,
        status_times,
        left: vec![],
    };
    assert_eq!(state, expected);
    assert_eq!(SerfState::decode(&state.encode()), Ok(state));
    for name in ["push-pull-answer", "consul-join"] {
        let bytes = recorded(name);
        let opened = plain().open_stream(&bytes, true).unwrap();
        let read = StreamMessage::decode(&opened).unwrap();
        assert!(matches!(read, StreamMessage::PushPull(exchange) if exchange.nodes.len() == 1));
    }
}

#[test]
fn labels_and_encryption_agree_with_memberlist() {
    let cases = [
        ("encrypted-ping", "", true, 1),
        ("encrypted-ping-padded", "", true, 1),
        ("labelled-ping", "lab1", false, 1),
        ("labelled-encrypted-ping", "lab1", true, 1),
    ];
    for (name, label, has_key, sequence) in cases {
        let bytes = recorded(name);
        let packet = envelope(label, has_key).open_packet(&bytes).unwrap();
        let expected = Message::Ping(ping(sequence, "node1", 2, "node2"));
        assert_eq!(Message::decode(&packet), Ok(expected), "{name}");
    }
    for name in ["encrypted-push-pull", "encrypted-push-pull-padded"] {
        let bytes = recorded(name);
        let message = envelope("", true).open_stream(&bytes, true).unwrap();
        assert!(matches!(
            StreamMessage::decode(&message),
            Ok(StreamMessage::PushPull(_))
        ));
    }
    let bytes = recorded("encrypted-user-message");
    let message = envelope("", true).open_stream(&bytes, true).unwrap();
    assert_eq!(
        StreamMessage::decode(&message),
        Ok(StreamMessage::User(b"\x09hello-reliable"))
    );
}

#[test]
fn messages_of_other_pools_are_refused() {
    let check = |name: &str, label, has_key, expected: WireError| {
        let bytes = recorded(name);
        assert_eq!(
            envelope(label, has_key).open_packet(&bytes),
            Err(expected),
            "{name}"
        );
    };
    check("ping", "lab1", false, WireError::OtherLabel);
    check("labelled-ping", "", false, WireError::OtherLabel);
    check("labelled-ping", "lab2", false, WireError::OtherLabel);
    check("ping", "", true, WireError::OtherKey);
    check(
        "labelled-encrypted-ping",
        "lab",
        true,
        WireError::OtherLabel,
    );
    let other = Envelope::new("", GossipKey::new(&[1; 32]).into());
    assert_eq!(
        other.open_packet(&recorded("encrypted-ping")),
        Err(WireError::OtherKey)
    );
    let stream = recorded("encrypted-push-pull");
    assert_eq!(plain().open_stream(&stream, true), Err(WireError::NoKey));
    let stream = recorded("push-pull");
    assert_eq!(
        envelope("", true).open_stream(&stream, true),
        Err(WireError::NotEncrypted)
    );
    let error = recorded("error");
    let opened = envelope("", true).open_stream(&error, false).unwrap();
    assert!(matches!(
        StreamMessage::decode(&opened),
        Ok(StreamMessage::Error(_))
    ));
}

#[test]
fn a_damaged_packet_is_refused() {
    let mut bytes = recorded("suspect");
    bytes[20] ^= 1;
    let expected = WireError::Malformed("the checksum is wrong");
    assert_eq!(plain().open_packet(&bytes), Err(expected));
}

/// All recordings as a stream might bring them.
fn recordings() -> Vec<Vec<u8>> {
    let names = [
        "push-pull",
        "push-pull-compressed",
        "encrypted-push-pull",
        "error",
        "stream-ack",
    ];
    names.into_iter().map(recorded).collect()
}

#[test]
fn the_end_of_a_message_is_found_however_it_is_cut() {
    for message in recordings() {
        for step in [1, 7, 100, message.len()] {
            let mut end = MessageEnd::default();
            for len in (0..message.len()).step_by(step) {
                assert_eq!(end.find(&message[..len]), Ok(None));
            }
            let longer = [&message[..], &[0xc0; 9]].concat();
            assert_eq!(end.find(&longer), Ok(Some(message.len())));
        }
    }
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(mut bytes: Vec<u8>, which in 0usize..5, at: usize, byte: u8) {
        let damaged = |mut bytes: Vec<u8>| {
            let at = at % bytes.len();
            bytes[at] = byte;
            bytes
        };
        for bytes in [damaged(recordings().swap_remove(which)), bytes.clone()] {
            let _ = MessageEnd::default().find(&bytes);
            for (label, has_key) in [("", false), ("", true), ("lab1", false)] {
                let _ = envelope(label, has_key).open_packet(&bytes);
                let opened = envelope(label, has_key).open_stream(&bytes, true);
                let _ = StreamMessage::decode(&opened.unwrap_or(Cow::Borrowed(&bytes)));
            }
            let _ = SerfState::decode(&bytes);
        }
        for kind in 0..14 {
            bytes.insert(0, kind);
            for part in packet::split(&bytes).unwrap_or_default() {
                let _ = Message::decode(part);
                let _ = SerfMessage::decode(part);
            }
            bytes.remove(0);
        }
    }

    #[test]
    fn streams_read_back(
        nodes in prop::collection::vec(("[a-z]{0,40}", any::<u32>(), any::<[u8; 16]>()), 0..40),
        user_state: Vec<u8>,
        has_key: bool,
        is_request: bool,
    ) {
        let nodes = nodes.iter().map(|(node, incarnation, ip)| {
            let ip = std::net::IpAddr::from(*ip).to_canonical();
            let versions = [1, 5, 2, 2, 5, 4];
            let address = SocketAddr::new(ip, 8301);
            let meta = node.as_bytes();
            let node = Alive { incarnation: *incarnation, node, address, meta, versions };
            NodeState { node, state: State::Suspect }
        });
        let nodes = nodes.collect();
        let exchange = PushPull { is_join: is_request, nodes, user_state: &user_state };
        let message = StreamMessage::PushPull(exchange);
        let envelope = envelope("lab1", has_key);
        let bytes = envelope.seal_stream(message.encode(), [3; 12], is_request);
        prop_assert_eq!(MessageEnd::default().find(&bytes), Ok(Some(bytes.len())));
        let opened = envelope.open_stream(&bytes, is_request).unwrap();
        prop_assert_eq!(StreamMessage::decode(&opened), Ok(message));
    }
}
