//! The copies that a secondary datacenter keeps of the primary's policies, roles and global tokens.
//!
//! Invariant: a row is deleted only for the primary that it came from. That primary is known by the
//! creation time of its anonymous token, which copies and backups keep and an empty primary lacks.

use std::collections::BTreeSet;

use super::write::CopyChange;
use super::{ANONYMOUS_ID, AclCommand, AclKind, AclRow, AclTables, Caller, Details, Grant};
use crate::codec::encoded_bytes;
use crate::secret::HIDDEN;
use crate::{Index, View};

/// One entry has rows of about this size at most, or one longer row.
const BATCH_BYTES: usize = 256 << 10;
/// An error names so many rows.
const NAMED_ROWS: usize = 10;

/// The settings of a secondary's server, and its time.
#[derive(Clone, Copy, Debug)]
pub struct CopyRules<'a> {
    /// False to keep only the tokens that were used here.
    pub has_all_tokens: bool,
    /// The configuration makes this token, so it stays.
    pub initial_management: &'a Caller,
    pub wall_ms: u64,
}

/// Why the copies are left as they are.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    #[error(
        "the primary datacenter has lost its data, or is another cluster. This datacenter keeps \
         its copies: restore the primary from a backup"
    )]
    OtherOrigin,
    #[error(
        "copying would delete what only this datacenter has ({count} in all): {names}. Create them \
         in the primary datacenter if you need them, and delete them here"
    )]
    OwnRows { count: usize, names: String },
    #[error("acl.tokens.replication needs acl:write to copy tokens")]
    HiddenSecrets,
}

/// The commands that make the copies equal to the primary's rows. `view` is older than these rows.
///
/// # Errors
/// If they would delete rows that did not come from this primary, or the secrets are missing.
pub fn plan(
    view: &View,
    primary: &[AclRow],
    rules: CopyRules<'_>,
) -> Result<Vec<AclCommand>, CopyError> {
    let tables = view.acl();
    let is_wanted = |row: &&AclRow| rules.has_all_tokens || !replaces_copy(tables, row);
    let wanted = primary.iter().filter(|row| is_global(row)).filter(is_wanted);
    let key = |row: &AclRow| (row.kind(), row.id.to_lowercase());
    let keys = BTreeSet::from_iter(wanted.clone().map(key));
    let is_initial = |row: &AclRow| {
        row.token().is_some_and(|it| it.secret.expose() == rules.initial_management.expose())
    };
    let gone = tables.all().filter(|row| is_global(row) && !keys.contains(&key(row)));
    let gone = Vec::from_iter(gone.filter(|row| !is_initial(row)).map(|row| &**row));
    let anonymous = primary.iter().filter(|row| row.id == ANONYMOUS_ID).find_map(AclRow::token);
    let is_same_origin = tables.origin() == anonymous.map(|token| token.created_ms);
    if !gone.is_empty() && !view.has_acl_copies() {
        return Err(own_rows(&gone));
    }
    if !gone.is_empty() && !is_same_origin {
        return Err(CopyError::OtherOrigin);
    }
    let mut changed = Vec::new();
    for row in wanted.filter(|row| !row.has_expired(rules.wall_ms)) {
        let mut row = stored(row);
        let held = tables.get(row.kind(), &row.id).and_then(|held| held.token());
        if let Details::Token(token) = &mut row.details {
            match held {
                None if !rules.has_all_tokens => continue,
                Some(held) if held.is_local => continue,
                _ if token.secret.expose() != HIDDEN => {}
                Some(held) if !rules.has_all_tokens => token.secret = held.secret.clone(),
                _ => return Err(CopyError::HiddenSecrets),
            }
        }
        if !holds(tables, &row) {
            changed.push(row);
        }
    }
    // The origin comes first, and a row after those that it links to.
    changed.sort_by_key(|row| (row.id != ANONYMOUS_ID, row.kind()));
    let deletions = gone.iter().rev().map(|row| CopyChange::Delete(row.kind(), row.id.clone()));
    let mut commands =
        batches(changed.into_iter().map(|row| CopyChange::Put(row.into())).chain(deletions));
    if commands.is_empty() && !view.has_acl_copies() {
        commands.push(AclCommand::Copy(Vec::new()));
    }
    Ok(commands)
}

/// True for a new token with the accessor of a deleted one, whose secret it must not inherit.
fn replaces_copy(tables: &AclTables, row: &AclRow) -> bool {
    let held = tables.get(AclKind::Token, &row.id).and_then(|held| held.token());
    row.token().zip(held).is_some_and(|(new, held)| {
        row.id != ANONYMOUS_ID && new.secret.expose() == HIDDEN && new.created_ms != held.created_ms
    })
}

fn own_rows(gone: &[&AclRow]) -> CopyError {
    let name = |row: &&AclRow| {
        format!("{} {}", row.kind().noun(), if row.name.is_empty() { &row.id } else { &row.name })
    };
    let names = Vec::from_iter(gone.iter().take(NAMED_ROWS).map(name)).join(", ");
    CopyError::OwnRows { count: gone.len(), names }
}

fn batches(changes: impl Iterator<Item = CopyChange>) -> Vec<AclCommand> {
    let (mut batches, mut bytes) = (Vec::new(), 0);
    for change in changes {
        let size = encoded_bytes(&change);
        bytes += size;
        match batches.last_mut() {
            Some(AclCommand::Copy(batch)) if bytes <= BATCH_BYTES => batch.push(change),
            _ => {
                batches.push(AclCommand::Copy(vec![change]));
                bytes = size;
            }
        }
    }
    batches
}

/// The command that copies one token. None while a policy or role of it is missing here: that may
/// be the one that denies something. A local token keeps its accessor.
pub fn copy_token(tables: &AclTables, token: &AclRow) -> Option<AclCommand> {
    let is_missing = |it: &Grant| matches!(it, Grant::Link { .. }) && tables.linked(it).is_none();
    let is_whole = !token.grants().iter().any(is_missing);
    let is_free = tables.get(AclKind::Token, &token.id).is_none_or(|held| is_global(held));
    (is_whole && is_free).then(|| AclCommand::Copy(vec![CopyChange::Put(stored(token).into())]))
}

/// True if the tables have a copy of this row as it is.
pub fn holds(tables: &AclTables, row: &AclRow) -> bool {
    tables.get(row.kind(), &row.id).is_some_and(|held| stored(held) == stored(row))
}

/// True for the rows that the primary owns. Auth methods and their rules belong to a datacenter.
pub fn is_global(row: &AclRow) -> bool {
    row.token().map_or(row.kind() <= AclKind::Role, |token| !token.is_local)
}

/// True if a secondary passes this write on to the primary.
pub fn is_for_primary(tables: &AclTables, command: &AclCommand) -> bool {
    let is_copy = |kind: AclKind, id| match kind {
        AclKind::Method | AclKind::BindingRule => false,
        _ => tables.get(kind, id).is_none_or(|row| is_global(row)),
    };
    match command {
        AclCommand::Create(row) => is_global(row),
        AclCommand::Update(row) => is_copy(row.kind(), &row.id),
        AclCommand::Delete(kind, id) => is_copy(*kind, id),
        AclCommand::Bootstrap { .. }
        | AclCommand::AllowBootstrap(_)
        | AclCommand::BuiltIn(_)
        | AclCommand::RemoveExpired
        | AclCommand::Copy(_) => false,
    }
}

/// A row without indexes, and without the names in its links.
fn stored(row: &AclRow) -> AclRow {
    let mut row = AclRow { create_index: Index(0), modify_index: Index(0), ..row.clone() };
    for grant in row.grants_mut().into_iter().flatten() {
        if let Grant::Link { name, .. } = grant {
            name.clear();
        }
    }
    row
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::acl::{AclQuery, AclSettings, TokenDetails};
    use crate::{Body, Command, Entry, LogIndex, Query, Rights, Stamp, Store};

    const ALL: CopyRules<'_> =
        CopyRules { has_all_tokens: true, initial_management: &Caller::Anonymous, wall_ms: 0 };

    fn write(store: &mut Store, wall_ms: u64, command: AclCommand) {
        let (at, stamp) = (LogIndex(store.at().0 + 1), Stamp { wall_ms, ..Stamp::default() });
        store.apply(&Entry { at, stamp, command: Command::Acl(command) });
    }

    fn datacenter(began_ms: u64) -> Store {
        let mut store = Store::default();
        let commands = AclCommand::missing(&AclTables::default(), &AclSettings::default(), "");
        commands.into_iter().for_each(|command| write(&mut store, began_ms, command));
        store
    }

    fn id(number: u8) -> String {
        uuid::Uuid::from_u128(0x100 + u128::from(number)).to_string()
    }

    fn role(number: u8, name: u8) -> Box<AclRow> {
        let row = AclRow::new(&id(number), Details::Role(Vec::new()));
        AclRow { name: format!("r{name}"), ..row }.into()
    }

    fn token(number: u8, is_local: bool) -> Box<AclRow> {
        let secret = id(number + 100).as_str().into();
        let details = TokenDetails { secret, is_local, ..TokenDetails::default() };
        AclRow::new(&id(number), Details::Token(details)).into()
    }

    fn rows(store: &Store) -> Vec<AclRow> {
        let list = |kind| match store.view().body(&Query::Acl(AclQuery::List(kind)), &Rights::All) {
            Body::Acl(rows) => rows,
            other => panic!("{other:?}"),
        };
        AclKind::ALL.into_iter().flat_map(list).collect()
    }

    fn copy(primary: &Store, secondary: &mut Store, rules: CopyRules<'_>) -> Result<(), String> {
        let commands =
            plan(&secondary.view(), &rows(primary), rules).map_err(|why| why.to_string())?;
        commands.into_iter().for_each(|command| write(secondary, 0, command));
        Ok(())
    }

    #[test]
    fn rows_of_another_origin_are_never_deleted() {
        let (mut primary, mut secondary) = (datacenter(1), datacenter(2));
        write(&mut primary, 1, AclCommand::Create(role(1, 1)));
        write(&mut secondary, 2, AclCommand::Create(role(2, 2)));
        assert!(copy(&primary, &mut secondary, ALL).unwrap_err().contains("(1 in all): role r2"));
        write(&mut secondary, 2, AclCommand::Delete(AclKind::Role, id(2)));
        copy(&primary, &mut secondary, ALL).unwrap();
        assert!(copy(&datacenter(3), &mut secondary, ALL).unwrap_err().contains("lost its data"));
        assert!(holds(secondary.view().acl(), &role(1, 1)));

        write(&mut secondary, 2, AclCommand::Create(token(3, true)));
        write(&mut primary, 1, AclCommand::Create(token(3, false)));
        assert_eq!(plan(&secondary.view(), &rows(&primary), ALL), Ok(Vec::new()));
        assert_eq!(copy_token(secondary.view().acl(), &token(3, false)), None);
    }

    #[test]
    fn without_token_replication_only_used_tokens_are_kept() {
        let (mut primary, mut secondary) = (datacenter(1), datacenter(2));
        let rules = CopyRules { has_all_tokens: false, ..ALL };
        let has_it = |store: &Store| store.view().acl().get(AclKind::Token, &id(1)).is_some();
        write(&mut primary, 1, AclCommand::Create(token(1, false)));
        copy(&primary, &mut secondary, rules).unwrap();
        assert!(!has_it(&secondary));
        let used = copy_token(secondary.view().acl(), &token(1, false)).unwrap();
        write(&mut secondary, 2, used);
        copy(&primary, &mut secondary, rules).unwrap();
        assert!(has_it(&secondary));
        write(&mut primary, 1, AclCommand::Delete(AclKind::Token, id(1)));
        copy(&primary, &mut secondary, rules).unwrap();
        assert!(!has_it(&secondary));
    }

    #[test]
    fn a_token_with_a_reused_accessor_does_not_inherit_the_old_secret() {
        let (mut primary, mut secondary) = (datacenter(1), datacenter(2));
        write(&mut primary, 1, AclCommand::Create(token(1, false)));
        copy(&primary, &mut secondary, ALL).unwrap();
        let plan_without_secrets = |primary: &Store| {
            let mut rows = rows(primary);
            for row in &mut rows {
                if let Details::Token(token) = &mut row.details {
                    token.secret = HIDDEN.into();
                }
            }
            plan(&secondary.view(), &rows, CopyRules { has_all_tokens: false, ..ALL }).unwrap()
        };
        assert_eq!(plan_without_secrets(&primary), []);
        write(&mut primary, 5, AclCommand::Delete(AclKind::Token, id(1)));
        write(&mut primary, 5, AclCommand::Create(token(1, false)));
        let deletion = AclCommand::Copy(vec![CopyChange::Delete(AclKind::Token, id(1))]);
        assert_eq!(plan_without_secrets(&primary), [deletion]);
    }

    proptest! {
        #[test]
        fn one_round_makes_the_copies_equal_and_keeps_local_tokens(
            steps in prop::collection::vec((0..7_u8, 0..3_u8, 0..3_u8), 0..40),
        ) {
            let (mut primary, mut secondary) = (datacenter(1), datacenter(2));
            write(&mut secondary, 2, AclCommand::Create(token(9, true)));
            for (step, number, other) in steps.into_iter().chain([(6, 0, 0)]) {
                let command = match step {
                    0 => AclCommand::Create(role(number, other)),
                    1 | 2 => AclCommand::Update(role(number, other)),
                    3 => AclCommand::Delete(AclKind::Role, id(number)),
                    4 => AclCommand::Create(token(number, other == 0)),
                    5 => AclCommand::Delete(AclKind::Token, id(number)),
                    _ => {
                        copy(&primary, &mut secondary, ALL).unwrap();
                        continue;
                    }
                };
                write(&mut primary, 1, command);
            }
            let split = |store| rows(store).iter().map(stored).partition::<Vec<_>, _>(is_global);
            let (copies, local) = split(&secondary);
            prop_assert_eq!((copies, local.len()), (split(&primary).0, 1));
            prop_assert_eq!(plan(&secondary.view(), &rows(&primary), ALL), Ok(Vec::new()));
        }
    }
}
