//! Queries of the history, and dry runs. None of them waits for a change.

use super::dry_run::dry_run;
use super::error::HistoryError;
use super::point_in_time;
use super::query::{HistoryBody, HistoryQuery};
use super::rows::Rule;
use super::versions::{Search, VERSIONS_MAX};
use crate::acl::{Resource, RowFilter};
use crate::feed::FeedJournal;
use crate::ids::Index;
use crate::store::Tables;

/// `now` is the index of the state.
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
        // This marks the answer as filtered by the permissions alone, whether hidden keys exist or
        // not.
        filter.shows_all_of(target);
    }
    let versions = |target, (after, before), limit: usize, has_values| {
        let search = Search {
            tables,
            target,
            after,
            before,
            limit: limit.min(VERSIONS_MAX),
            is_visible,
        };
        HistoryBody::Versions(search.versions(journal, now, has_values))
    };
    let past = |index: Index| {
        if index > now {
            Err(HistoryError::InFuture { index, newest: now })
        } else {
            Ok(index)
        }
    };
    match query {
        HistoryQuery::Versions {
            target,
            before,
            limit,
            has_values,
        } => versions(target, (Index(0), *before), *limit, *has_values),
        HistoryQuery::VersionsAfter {
            target,
            after,
            limit,
            has_values,
        } => versions(target, (*after, Index(u64::MAX)), *limit, *has_values),
        HistoryQuery::At(target, index) => HistoryBody::Rows(
            past(*index)
                .and_then(|index| point_in_time::rows_at(tables, target, index, is_visible))
                .map_err(|why| why.to_string()),
        ),
        HistoryQuery::Diff { target, from, to } => {
            let before_last =
                || Ok(point_in_time::last_change(tables, target, is_visible)?.index_before());
            let differences = from.map_or_else(before_last, past).and_then(|from| {
                point_in_time::diff(
                    tables,
                    target,
                    (from, to.map(past).transpose()?),
                    is_visible,
                )
            });
            HistoryBody::Diff(differences.map_err(|why| why.to_string()))
        }
        HistoryQuery::Trial(trial) => HistoryBody::Trial(trial.run(tables, now)),
        HistoryQuery::SessionDeletions { after, cause } => {
            HistoryBody::SessionDeletions(journal.session_deletions.after(*after, cause, filter))
        }
        HistoryQuery::Rules => {
            let groups = tables.history.groups.iter();
            let used = |rule: &Rule, bytes| {
                if rule.prefix.is_empty() {
                    tables.history.bytes()
                } else {
                    bytes
                }
            };
            let rules = groups.map(|group| (group.rule.clone(), used(&group.rule, group.bytes)));
            HistoryBody::Rules(rules.collect())
        }
        HistoryQuery::DryRun(command) => {
            HistoryBody::Diff(dry_run(tables, now, command).map_err(|why| why.to_string()))
        }
    }
}
