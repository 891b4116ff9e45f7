//! The bytes of outcomes.

use tribune_state::catalog::{CheckRow, NodeRow, ServiceRow};
use tribune_state::kv::{KvRow, Lock};
use tribune_state::level::UnknownLevel;
use tribune_state::txn::{MissingKv, TxnOutcome, TxnResult};
use tribune_state::{Index, Outcome, Refusal, SessionId, Tenancy};

use crate::support::hex_lines;

fn outcomes() -> Vec<Outcome> {
    let id = SessionId(uuid::Uuid::from_u128(7));
    let text = || "t".to_owned();
    let row = KvRow::new(Tenancy::default(), b"k", b"v", 1, Lock::default(), Index(2));
    let missing = MissingKv {
        key: "k".into(),
        flags: 1,
        session: text(),
        index: Index(2),
    };
    let results = [
        TxnResult::Kv(row.into()),
        TxnResult::NoKv(missing),
        TxnResult::Node(
            NodeRow {
                node: "n".into(),
                ..NodeRow::default()
            }
            .into(),
        ),
        TxnResult::Service(
            ServiceRow {
                id: "s".into(),
                ..ServiceRow::default()
            }
            .into(),
        ),
        TxnResult::Check(
            CheckRow {
                id: "c".into(),
                ..CheckRow::default()
            }
            .into(),
        ),
    ];
    let txn = |results, errors| {
        Outcome::Txn(Box::new(TxnOutcome {
            results,
            uncollected: 0,
            errors,
        }))
    };
    let refusals = [
        Refusal::InvalidSession(text()),
        Refusal::MissingSession,
        Refusal::MissingNode,
        Refusal::MissingService,
        Refusal::UnknownService {
            service: text(),
            check: text(),
        },
        Refusal::OtherNode {
            other: text(),
            check: text(),
            node: text(),
        },
        Refusal::MissingCheckId(text()),
        Refusal::MissingCheck(text()),
        Refusal::CheckNotPassing(text(), text()),
        Refusal::SessionExists(id),
        Refusal::NodeConflict(text()),
        Refusal::Level { have: 1, need: 2 },
        Refusal::UnknownLevel(UnknownLevel { level: 2, known: 1 }),
        Refusal::ResultUnknown,
        Refusal::TooFewServers {
            running: 1,
            voters: 2,
        },
    ];
    [
        Outcome::Done,
        Outcome::Flag(true),
        Outcome::SessionCreated(id),
    ]
    .into_iter()
    .chain(results.map(|result| txn(vec![result], Vec::new())))
    .chain([txn(Vec::new(), vec![(1, text())])])
    .chain(refusals.map(Outcome::Refused))
    .collect()
}

/// Snapshots and servers of other versions have these bytes: they must not change.
#[test]
fn the_bytes_of_every_variant_stay_the_same() {
    let mut lines = String::new();
    for outcome in outcomes() {
        let bytes = postcard::to_vec(&outcome).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(outcome));
        lines.push_str(&hex_lines(&bytes));
    }
    insta::assert_snapshot!(lines, @"
    00
    0101
    021000000000000000000000000000000007
    030100016b0176010002020000
    030101016b010174020000
    03010200016e000000000000000000
    030103001000000000000000000000000000000000000173000000000000020200000000000000
    030104000163000200000000000000000000000000
    03000001010174
    04000174
    0401
    0402
    0403
    040401740174
    0405017401740174
    04060174
    04070174
    040801740174
    04091000000000000000000000000000000007
    040a0174
    040b0102
    040c0201
    040d
    040e0102
    ");
}
