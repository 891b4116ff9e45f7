//! The limits of views, and who may read them. The simulator checks their rows.

use std::sync::Arc;

use tribune_state::Index;
use tribune_state::catalog::NodeRow;
use tribune_state::feed::{Position, ResetCause, Row};

use super::*;

const SCOPE: Scope = Scope {
    cluster: 1,
    permissions: 2,
};
const NODES: FeedTopic = FeedTopic::Nodes;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn snapshot(index: u64, scope: Scope, bytes: usize) -> Batch {
    let row = Row::Node(Arc::new(NodeRow {
        address: "a".repeat(bytes),
        ..NodeRow::default()
    }));
    let end = Position {
        scope: Some(scope),
        ..Position::at(Index(index))
    };
    Batch {
        end,
        snapshot: Some((ResetCause::Start, vec![row])),
        ..Batch::default()
    }
}

fn set_scope(views: &mut Views, token: &str, batch: &Batch) {
    let caller = Caller::from(token);
    views.receive(
        seconds(0),
        &StreamId::Token(caller.digest()),
        &caller,
        batch,
        LogIndex(1),
    );
}

fn follow(views: &mut Views, now: Duration, topic: &FeedTopic, token: &str, batch: &Batch) {
    views.want(now, topic.clone(), &token.into());
    set_scope(views, token, batch);
    views.receive(
        now,
        &StreamId::View(topic.clone(), SCOPE),
        &token.into(),
        batch,
        LogIndex(1),
    );
}

fn has(views: &mut Views, topic: &FeedTopic, token: &str) -> bool {
    views
        .find(seconds(0), 50, topic, &Caller::from(token).digest())
        .is_some()
}

#[test]
fn tokens_of_one_scope_share_a_stream_until_one_loses_its_rights() {
    let mut views = Views::default();
    ["a", "b"]
        .iter()
        .for_each(|it| follow(&mut views, seconds(0), &NODES, it, &snapshot(1, SCOPE, 1)));
    let starts = |effect: &ViewEffect| matches!(effect, ViewEffect::Start(StreamId::View(..)));
    assert_eq!(views.take_effects().into_iter().filter(starts).count(), 1);
    assert_eq!(
        ["a", "b", "c"].map(|token| has(&mut views, &NODES, token)),
        [true, true, false]
    );
    set_scope(
        &mut views,
        "a",
        &snapshot(
            2,
            Scope {
                permissions: 3,
                ..SCOPE
            },
            0,
        ),
    );
    assert_eq!(
        ["a", "b"].map(|token| has(&mut views, &NODES, token)),
        [false, true]
    );
    assert_eq!(
        views.subscription(&StreamId::View(NODES, SCOPE)).unwrap().1,
        "b".into()
    );
    set_scope(&mut views, "a", &snapshot(1, SCOPE, 0));
    assert!(
        !has(&mut views, &NODES, "a"),
        "a late message brings no right back"
    );
    set_scope(
        &mut views,
        "b",
        &Batch {
            expires_ms: Some(50),
            ..snapshot(3, SCOPE, 0)
        },
    );
    assert!(!has(&mut views, &NODES, "b"), "it has expired");
}

#[test]
fn views_are_bounded_in_bytes_and_forget_what_nobody_asks_for() {
    let mut views = Views::default();
    let topic = |n: u64| FeedTopic::Service(n.to_string().into());
    follow(
        &mut views,
        seconds(0),
        &NODES,
        "a",
        &snapshot(1, SCOPE, VIEW_BYTES_MAX),
    );
    assert!(views.is_paused(&NODES) && views.bytes() == 0);
    for number in 0..20 {
        follow(
            &mut views,
            seconds(20 * number),
            &topic(number),
            "a",
            &snapshot(1, SCOPE, 8 << 20),
        );
        assert!(views.bytes() <= VIEWS_BYTES_MAX);
    }
    assert!(!has(&mut views, &topic(0), "a") && has(&mut views, &topic(19), "a"));
    views.sweep(IDLE_MAX + seconds(400));
    assert!(views.bytes() == 0 && views.tokens.is_empty() && !views.is_paused(&NODES));
}

#[test]
fn a_restart_keeps_no_key_and_no_secret_and_goes_on_counting_the_age() {
    let mut views = Views::default();
    let key = FeedTopic::Key("password".into());
    for topic in [&NODES, &key] {
        follow(
            &mut views,
            seconds(0),
            topic,
            "secret",
            &snapshot(1, SCOPE, 1),
        );
    }
    let saved = || views.save(seconds(9), 1000, seconds(2));
    let bytes = tribune_state::codec::append(&saved(), Vec::new());
    assert!(
        !["password", "secret"]
            .iter()
            .any(|it| String::from_utf8_lossy(&bytes).contains(it))
    );
    let mut again = Views::restore(saved(), 6000, seconds(7));
    let found = again
        .find(seconds(1), 0, &NODES, &Caller::from("secret").digest())
        .unwrap();
    assert_eq!(found.age, Some(seconds(8)));
    assert!(!has(&mut again, &key, "secret") && !has(&mut again, &NODES, "other"));
    assert!(
        !has(
            &mut Views::restore(saved(), 6001, seconds(7)),
            &NODES,
            "secret"
        ),
        "too old"
    );
}

#[test]
fn a_view_and_its_token_go_back_only_with_servers_that_have_lost_writes() {
    let caller = Caller::from("a");
    let older = |cause, epoch| {
        let mut batch = snapshot(5, SCOPE, 1);
        batch.end.epoch = epoch;
        batch.snapshot = Some((cause, Vec::new()));
        batch
    };
    for (batch, index) in [
        (older(ResetCause::TooOld, 0), 9),
        (older(ResetCause::TooOld, 1), 5),
        (older(ResetCause::UnknownPosition, 0), 5),
    ] {
        let mut views = Views::default();
        follow(&mut views, seconds(0), &NODES, "a", &snapshot(9, SCOPE, 1));
        follow(&mut views, seconds(0), &NODES, "a", &batch);
        for stream in [
            StreamId::View(NODES, SCOPE),
            StreamId::Token(caller.digest()),
        ] {
            let (query, _) = views.subscription(&stream).unwrap();
            assert_eq!(query.after.unwrap().index, Index(index), "{batch:?}");
        }
    }
}
