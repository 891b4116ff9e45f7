//! How transactions are read, and their results are written.

use proptest::prelude::*;
use tribune_api::decode::{Unknown, decode};
use tribune_api::json::{Layout, to_json};
use tribune_api::kv::KvPair;
use tribune_api::txn::{QueryMeta, TxnAnswer, TxnError, TxnOp, TxnResult};

fn ops(body: &str) -> Result<Vec<TxnOp>, String> {
    decode(body.as_bytes(), Unknown::Refuse).map_err(|error| error.to_string())
}

#[test]
fn operations_decode_as_consul_decodes_them() {
    assert_eq!(ops("null"), Ok(vec![]));
    assert_eq!(ops("[{}]"), Ok(vec![TxnOp::default()]));
    let lower = ops(r#"[{"KV":{"verb":"set","key":"lower","value":"MQ=="}}]"#).unwrap();
    let kv = lower[0].kv.clone().unwrap();
    assert_eq!(
        (kv.verb.as_str(), kv.value.0.as_ref()),
        ("set", b"1".as_slice())
    );
    for body in [
        "{}",
        "nonsense",
        "",
        r#"[{"Nope":{}}]"#,
        r#"[{"KV":{"Nope":1}}]"#,
        r#"[{"KV":{"Flags":"7"}}]"#,
        r#"[{"KV":{"Value":"not base64!"}}]"#,
    ] {
        assert!(ops(body).is_err(), "{body}");
    }
}

#[test]
fn an_answer_carries_the_meta_of_a_read_only_transaction() {
    let plain = TxnAnswer {
        results: Some(vec![]),
        ..TxnAnswer::default()
    };
    assert_eq!(
        to_json(&plain, Layout::Compact),
        br#"{"Results":[],"Errors":null}"#
    );
    let read = TxnAnswer {
        errors: Some(vec![TxnError {
            op_index: 1,
            what: "w".into(),
        }]),
        meta: Some(QueryMeta {
            index: 1,
            known_leader: true,
            ..QueryMeta::default()
        }),
        ..TxnAnswer::default()
    };
    let expected = concat!(
        r#"{"Results":null,"Errors":[{"OpIndex":1,"What":"w"}],"Index":1,"LastContact":0,"#,
        r#""KnownLeader":true,"ConsistencyLevel":"","NotModified":false,"Backend":0,"#,
        r#""ResultsFilteredByACLs":false}"#
    );
    assert_eq!(
        String::from_utf8_lossy(&to_json(&read, Layout::Compact)),
        expected
    );
}

#[test]
fn a_result_is_an_object_of_its_noun() {
    let result = TxnResult::Kv(KvPair {
        key: "a".into(),
        ..KvPair::default()
    });
    let text = to_json(&result, Layout::Compact);
    assert!(text.starts_with(br#"{"KV":{"LockIndex":0,"Key":"a","#));
}

proptest! {
    #[test]
    fn no_body_makes_the_decoder_panic(bytes: Vec<u8>) {
        let _ = decode::<Vec<TxnOp>>(&bytes, Unknown::Refuse);
    }

    #[test]
    fn no_body_like_operations_makes_the_decoder_panic(
        nouns in r#"("(KV|Node|Check)":(\{("(Verb|Key|Value)":("x"|1|null),?)*\}|null))*"#
    ) {
        let body = format!("[{{{nouns}}}]");
        let _ = decode::<Vec<TxnOp>>(body.as_bytes(), Unknown::Refuse);
    }
}
