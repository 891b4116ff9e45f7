//! The invalid operations and the limits of a transaction.

use hyper::StatusCode;
use tribune_api::decode::{Unknown, decode};
use tribune_api::messages;
use tribune_http_api::HttpError;
use tribune_operations::txn::{OPS_MAX, TxnOperations, check_sizes};
use tribune_state::txn::{KvOp, TxnOp};

fn plan(body: &str) -> TxnOperations {
    TxnOperations::of(decode(body.as_bytes(), Unknown::Refuse).unwrap(), "dc1")
}

#[test]
fn invalid_operations_are_listed_with_the_texts_of_consul() {
    for (body, writes, number, text) in [
        (
            r#"[{"KV":{"Verb":"SET","Key":"a"}}]"#,
            false,
            0,
            "unknown KV operation: SET",
        ),
        (
            r#"[{"KV":{"Verb":"set","Key":"a"}},{"KV":{"Verb":"bogus","Key":"b"}}]"#,
            true,
            1,
            "unknown KV operation: bogus",
        ),
        (r#"[{"KV":{"Verb":"set"}}]"#, true, 0, "Must provide key"),
        (
            r#"[{"KV":{"Verb":"get-tree"}}]"#,
            false,
            0,
            "Must provide key",
        ),
        (
            r#"[{"Node":{"Verb":"lock","Node":{"Node":"t"}}}]"#,
            true,
            0,
            "unknown node operation: lock",
        ),
        (
            r#"[{"Node":{"Verb":"set","Node":{}}}]"#,
            true,
            0,
            "Must provide node",
        ),
        (
            r#"[{"Service":{"Verb":"delete","Node":"t","Service":{"ID":"s"}}}]"#,
            true,
            0,
            messages::MUST_PROVIDE_SERVICE_NAME,
        ),
        (
            r#"[{"Service":{"Verb":"cas","Node":"t","Service":{"Port":80}}}]"#,
            true,
            0,
            messages::MUST_PROVIDE_SERVICE,
        ),
    ] {
        let plan = plan(body);
        assert_eq!(plan.refused, [(number, text.to_owned())], "{body}");
        assert_eq!(plan.writes, writes, "{body}");
    }
}

#[test]
fn empty_operations_are_ignored_and_the_first_part_of_others_counts() {
    assert!(plan("[{}]").ops.is_empty());
    let both = r#"[{"Node":{"Verb":"get"},"KV":{"Verb":"get","Key":"a"}}]"#;
    let plan = plan(both);
    assert!(matches!(plan.ops.as_slice(), [TxnOp::Kv(KvOp::Get(_))]));
}

#[test]
fn requests_beyond_the_limits_are_refused_with_the_texts_of_consul() {
    let refused = |body: &str| {
        check_sizes(
            &decode::<Vec<_>>(body.as_bytes(), Unknown::Refuse).unwrap(),
            20,
        )
        .err()
    };
    let many = format!("[{}]", vec!["{}"; OPS_MAX + 1].join(","));
    let text = messages::txn_too_many_ops(OPS_MAX + 1, OPS_MAX);
    assert_eq!(
        refused(&many),
        Some(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text))
    );
    let long = r#"[{"KV":{"Verb":"set","Key":"a","Value":"eHh4eHh4eHh4eHh4eHh4eHh4eHh4"}}]"#;
    let text = messages::txn_value_too_large("a", 21, 20);
    assert_eq!(
        refused(long),
        Some(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text))
    );
}
