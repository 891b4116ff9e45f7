//! What a source remembers for its copies has a limit. It forgets the oldest items first.

use tribune_mesh_model::kind;
use tribune_state::config_entry::EntryKey;
use tribune_state::history::{HistoryCommand, KeyOrPrefix};
use tribune_state::replication::{CopyCommand, CopyDetail, IntentionId, RowId};

use super::*;

/// The number of changed rows and of revoked tokens that a datacenter remembers.
const ROWS_MAX: u128 = 10_000;
/// The number of deleted intentions that a datacenter remembers.
const INTENTIONS_MAX: usize = 1024;
/// The number of purges of the history that a datacenter remembers.
const PURGES_MAX: usize = 1024;

#[test]
fn a_source_forgets_the_oldest_changes_and_revocations_and_then_sends_all_rows() {
    let (mut east, mut west) = pair();
    let after = west.view.copies().streams()[&CopyScope::Access].cursor;
    let query = CopyQuery {
        scope: CopyScope::Access,
        after,
        detail: CopyDetail::Changes,
    };
    let first = RowId::acl(AclKind::Token, &id(1));
    east.revoke(1);
    assert!(!east.answer(query.clone()).is_complete);
    assert!(east.view.copies().was_revoked(&first));

    for number in 0..ROWS_MAX {
        let accessor = Uuid::from_u128(0x1000 + number).to_string();
        east.acl(AclCommand::Delete(AclKind::Token, accessor));
    }
    assert!(east.answer(query).is_complete);
    assert!(!east.view.copies().was_revoked(&first));
    west.copy(&east);
    assert!(!west.has_token(1));
    assert_eq!(west.conflicts(), []);
}

#[test]
fn a_source_forgets_the_oldest_deleted_intentions() {
    let (mut east, _) = pair();
    let intention = |number: usize| IntentionId {
        entry: EntryKey::new(kind::INTENTIONS, "db"),
        caller: format!("caller-{number}"),
        peer: String::new(),
    };
    for number in 0..=INTENTIONS_MAX {
        let delete = CopyCommand::DeleteIntention(intention(number));
        east.write_all(vec![Command::Copies(Box::new(delete))]);
    }
    assert!(!east.view.copies().has_deleted(&intention(0)));
    assert!(east.view.copies().has_deleted(&intention(1)));
}

#[test]
fn a_source_forgets_the_oldest_purges() {
    let (mut east, _) = pair();
    let target = |number: usize| KeyOrPrefix::key(format!("app/{number}").as_str());
    for number in 0..=PURGES_MAX {
        east.write_all(vec![Command::History(HistoryCommand::Purge(target(
            number,
        )))]);
    }
    let scope = CopyScope::Keys("app/".into());
    let purges = east
        .answer(CopyQuery {
            scope,
            after: None,
            detail: CopyDetail::All,
        })
        .purges;
    assert_eq!(purges.len(), PURGES_MAX);
    assert!(purges.iter().all(|(purged, _)| *purged != target(0)));
}
