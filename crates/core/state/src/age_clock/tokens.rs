//! Decides when the row of an expired token is removed. A server rejects an expired token by the
//! date on its own clock, so the token works again once a wrong clock is corrected. A removal
//! cannot be undone, so it waits until the cluster has also run for the token's whole lifetime.

use super::clock::RowAges;
use crate::acl::{AclKind, AclRow, AclTables};
use crate::store::Tables;

/// Returns the accessor ids of the expired tokens that the current log entry may remove.
///
/// A token must have expired by the entry's wall-clock timestamp. That timestamp could be wrong, so
/// `age_clock`, which measures how long the cluster has been running, must also show that the
/// token's whole lifetime has passed. A cluster on an older data format has no `age_clock`, and
/// uses only the timestamp.
pub(crate) fn removable_tokens(tables: &Tables) -> impl Iterator<Item = &String> {
    let ages = RowAges::new(
        tables.system.age_clock.as_ref(),
        tables.backup.history.restored,
    );
    past_lifetime(&tables.acl, ages, tables.system.stamp_ms)
}

/// Returns the accessors of the expired tokens that share their accessor or secret with a new
/// token. Clients cannot see an expired token, so it must not keep them from reusing its ids.
pub(crate) fn expired_conflicting_tokens(tables: &Tables, new: &AclRow) -> Vec<String> {
    // A client may create a token with the same accessor id or secret as an expired one. The caller
    // then removes the expired tokens that this function returns. Older versions of Tribune do not,
    // and all servers must apply a write in the same way. So return nothing until the cluster has
    // upgraded to the data format `LEVEL_EXPIRY`. That upgrade also starts `age_clock`, so the
    // presence of that clock serves as the test.
    let measures_running_time = tables.system.age_clock.is_some();
    if !measures_running_time || new.kind() != AclKind::Token {
        return Vec::new();
    }
    let same_accessor = tables.acl.get(AclKind::Token, &new.id);
    let same_secret = tables.acl.conflicting_row(new);
    same_accessor
        .into_iter()
        .chain(same_secret)
        .filter(|token| token.has_expired(tables.system.stamp_ms))
        .map(|token| token.id.clone())
        .collect()
}

/// Returns the accessor ids of the tokens that have expired by the wall-clock time `date_ms`.
///
/// A wrong system clock must not cause a token to be removed early. So a token is returned only if
/// the cluster has also run for the token's whole lifetime since creating it, which `ages` tells.
/// `ages` is `None` if the cluster's data format is too old to measure running time, and the wall
/// clock then decides alone.
pub(super) fn past_lifetime<'a>(
    acl: &'a AclTables,
    ages: Option<RowAges<'a>>,
    date_ms: u64,
) -> impl Iterator<Item = &'a String> {
    acl.expired(date_ms).filter(move |accessor| {
        let Some(ages) = ages else { return true };
        let row = acl.get(AclKind::Token, accessor);
        row.is_some_and(|row| ages.age_ms(row.create_index) >= lifetime_ms(row))
    })
}

/// Returns the time from a token's creation to its expiry, or `u64::MAX` if it never expires.
fn lifetime_ms(row: &AclRow) -> u64 {
    let Some(token) = row.token() else {
        return u64::MAX;
    };
    token.expires_ms.map_or(u64::MAX, |expires_ms| {
        expires_ms.saturating_sub(token.created_ms)
    })
}
