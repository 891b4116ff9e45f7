//! How the request to create a session is written and read.

use std::time::Duration;

use tribune_api::decode::{Unknown, decode};
use tribune_api::duration::GoDuration;
use tribune_api::session::{LockDelay, SessionCreate};

#[test]
fn a_small_lock_delay_is_seconds_and_a_large_one_nanoseconds() {
    for (text, nanos) in [
        ("15", 15_000_000_000),
        ("999", 999_000_000_000),
        ("1000", 1000),
        ("-1", -1_000_000_000),
        ("\"2s\"", 2_000_000_000),
    ] {
        let body = format!("{{\"LockDelay\":{text}}}");
        let asked: SessionCreate = decode(body.as_bytes(), Unknown::Ignore).unwrap();
        assert_eq!(
            asked.lock_delay,
            Some(LockDelay(GoDuration(nanos))),
            "{text}"
        );
    }
}

#[test]
fn times_of_a_program_are_sent_as_texts() {
    let create = SessionCreate {
        lock_delay: Some(Duration::from_millis(1500).into()),
        ..SessionCreate::with_ttl(Duration::from_secs(90))
    };
    let sent = serde_json::to_value(create).unwrap();
    assert_eq!(
        (&sent["TTL"], &sent["LockDelay"]),
        (&"1m30s".into(), &"1.5s".into())
    );
}

#[test]
fn an_absent_list_of_checks_differs_from_an_empty_one() {
    let asked: SessionCreate = decode(br#"{"NodeChecks":[]}"#, Unknown::Ignore).unwrap();
    assert_eq!((asked.node_checks, asked.checks), (Some(vec![]), None));
}
