//! Answers queries about earlier versions of KV keys, and dry runs, which show what a write would
//! change without applying it. None of these queries blocks.

use super::dry_run::dry_run;
use super::error::HistoryError;
use super::point_in_time::{self, Visible};
use super::query::{HistoryBody, HistoryQuery};
use super::rows::{KeyDiff, KeyOrPrefix, Rule};
use super::versions::{Search, VERSIONS_MAX};
use crate::acl::{Resource, RowFilter};
use crate::feed::FeedJournal;
use crate::ids::Index;
use crate::store::Tables;

const NO_LOWER_BOUND: Index = Index(0);
const NO_UPPER_BOUND: Index = Index(u64::MAX);

/// Answers a query of the history. `now` is the index of the present state.
pub(crate) fn answer(
    tables: &Tables,
    journal: &FeedJournal,
    now: Index,
    query: &HistoryQuery,
    filter: &RowFilter<'_>,
) -> HistoryBody {
    let is_visible = &|key: &[u8]| filter.shows(Resource::Key, key);
    if let HistoryQuery::Versions { target, .. }
    | HistoryQuery::VersionsAfter { target, .. }
    | HistoryQuery::At(target, _)
    | HistoryQuery::Diff { target, .. } = query
    {
        // This call is made for its side effect: it marks the result as filtered by ACLs unless the
        // token may read every possible key of `target`. The mark depends only on the token, so it
        // does not reveal whether hidden keys exist.
        filter.shows_all_of(target);
    }

    match query {
        HistoryQuery::Versions {
            target,
            before,
            limit,
            has_values,
        } => {
            let search = Search {
                tables,
                target,
                after: NO_LOWER_BOUND,
                before: *before,
                limit: VERSIONS_MAX.min(*limit),
                is_visible,
            };
            HistoryBody::Versions(search.versions(journal, now, *has_values))
        }
        HistoryQuery::VersionsAfter {
            target,
            after,
            limit,
            has_values,
        } => {
            let search = Search {
                tables,
                target,
                after: *after,
                before: NO_UPPER_BOUND,
                limit: VERSIONS_MAX.min(*limit),
                is_visible,
            };
            HistoryBody::Versions(search.versions(journal, now, *has_values))
        }
        HistoryQuery::At(target, index) => {
            let rows = require_past(*index, now)
                .and_then(|()| point_in_time::rows_at(tables, target, *index, is_visible));
            HistoryBody::Rows(rows.map_err(|error| error.to_string()))
        }
        HistoryQuery::Diff { target, from, to } => {
            let differences = diff(tables, target, *from, *to, now, is_visible);
            HistoryBody::Diff(differences.map_err(|error| error.to_string()))
        }
        HistoryQuery::Trial(trial) => HistoryBody::Trial(trial.run(tables, now)),
        HistoryQuery::SessionDeletions { after, cause } => {
            HistoryBody::SessionDeletions(journal.session_deletions.after(*after, cause, filter))
        }
        HistoryQuery::Rules => HistoryBody::Rules(rules_with_usage(tables)),
        HistoryQuery::DryRun(command) => {
            HistoryBody::Diff(dry_run(tables, now, command).map_err(|error| error.to_string()))
        }
    }
}

/// Returns the keys of `target` that differ between the indexes `from` and `to`. By default, `from`
/// is just before the newest change to any of these keys.
fn diff(
    tables: &Tables,
    target: &KeyOrPrefix,
    from: Option<Index>,
    to: Option<Index>,
    now: Index,
    is_visible: Visible<'_>,
) -> Result<Vec<KeyDiff>, HistoryError> {
    let from = match from {
        Some(from) => {
            require_past(from, now)?;
            from
        }
        None => point_in_time::last_change(tables, target, is_visible)?.index_before(),
    };
    if let Some(to) = to {
        require_past(to, now)?;
    }
    point_in_time::diff(tables, target, from, to, is_visible)
}

fn require_past(index: Index, now: Index) -> Result<(), HistoryError> {
    if index > now {
        return Err(HistoryError::InFuture { index, newest: now });
    }
    Ok(())
}

/// Returns the retention limits of each configured key prefix, with the size in bytes of the
/// history under it. For the empty prefix, the size is that of the whole KV history, because its
/// size limit applies to the total.
fn rules_with_usage(tables: &Tables) -> Vec<(Rule, u64)> {
    let mut rules = Vec::with_capacity(tables.history.groups.len());
    for group in tables.history.groups.iter() {
        let used_bytes = if group.rule.prefix.is_empty() {
            tables.history.bytes()
        } else {
            group.bytes
        };
        rules.push((group.rule.clone(), used_bytes));
    }
    rules
}
