//! Answers a read of the feed: with the changes after its position, or else with a snapshot.
//!
//! Invariant: the index of an answer is above that of the reader only if the reader should wake.

use std::sync::Arc;

use tribune_ordering::Order;

use super::position::halves;
use super::{Batch, Change, FeedQuery, FeedTopic, Position, ResetCause, Row, Scope, TopicIndex};
use crate::acl::{Rights, RowFilter};
use crate::age::AgeClock;
use crate::catalog::CatalogBody;
use crate::ids::Index;
use crate::kv::KvBody;
use crate::query::Body;
use crate::view::View;
use crate::watch::Topic;

/// The index and the rows of the answer; none if a snapshot is too large.
pub(crate) fn answer(view: &View, query: &FeedQuery, rights: &Rights) -> Option<(Index, Batch)> {
    let cluster_id = view.system().cluster_id;
    let [cluster, _] = halves(cluster_id.as_fields().0);
    let scope = Scope {
        cluster,
        rights: rights.fingerprint(),
    };
    let epoch = epoch_hashes(view, view.index()).next().unwrap_or_default();
    let end = Position {
        index: settled_index(view),
        place: None,
        scope: Some(scope),
        epoch,
    };
    let reading = Reading {
        view,
        query,
        rights,
    };
    let batch = Batch {
        end,
        expires_ms: rights.expires_ms(),
        ..Batch::default()
    };
    let Some(after) = query.after else {
        return reading.snapshot(ResetCause::Start, batch);
    };
    let is_ahead = after.index > end.index;
    let waking_index = Index(after.index.0.saturating_add(1));
    let cause = match after.scope {
        // This server may only lag, so it must not take the reader back to its own state.
        Some(known) if is_ahead && (known.cluster == scope.cluster || cluster_id.is_nil()) => {
            return Some((
                waking_index,
                Batch {
                    end: after,
                    ..batch
                },
            ));
        }
        Some(known) if known.cluster != scope.cluster => ResetCause::UnknownPosition,
        Some(known) if known.rights != scope.rights => ResetCause::Rights,
        Some(_) if !has_passed_through(view, after) => ResetCause::TooOld,
        None if after.index > view.index() => ResetCause::UnknownPosition,
        _ if view.journal().reaches(after, end.index) => {
            return Some(reading.changes(after, batch));
        }
        _ if query
            .topics
            .iter()
            .all(|topic| reading.index(topic).index <= after.whole_index()) =>
        {
            let topic = query.topics.first().filter(|_| query.is_for_view);
            let topic_index = topic.map(|topic| reading.index(topic));
            return Some((
                view.journal().turned,
                Batch {
                    topic_index,
                    ..batch
                },
            ));
        }
        _ => ResetCause::TooOld,
    };
    let (index, batch) = reading.snapshot(cause, batch)?;
    Some((index.max(waking_index), batch))
}

/// The newest index whose epoch is final. The empty entry of an election moves to the new epoch
/// with the next entry, so a position at its index would then look like a lost write.
fn settled_index(view: &View) -> Index {
    let is_last_empty = view
        .system()
        .age_clock
        .as_ref()
        .is_some_and(AgeClock::is_interrupted);
    Index(view.index().0.saturating_sub(u64::from(is_last_empty)))
}

/// True if the present state follows from the state at a position, with no write lost. A batch
/// gives the epoch of its end to all its changes, so the epoch may be later than the index.
fn has_passed_through(view: &View, position: Position) -> bool {
    epoch_hashes(view, position.index).any(|epoch| epoch == position.epoch)
}

/// The hashes of the epochs from an index on, newest first. The first epoch of a cluster gets the
/// number that earlier versions put into all positions.
fn epoch_hashes(view: &View, since: Index) -> impl Iterator<Item = u16> {
    let cluster_id = view.system().cluster_id;
    let [_, first_hash] = halves(cluster_id.as_fields().0);
    let (_, first_epoch) = cluster_id.as_u64_pair();
    let implied_epoch = (!view.copies().has_begun()).then_some(first_epoch);
    view.copies()
        .epochs_since(since)
        .chain(implied_epoch)
        .map(move |epoch| {
            let difference = (epoch ^ first_epoch).to_be_bytes();
            let (words, _) = difference.as_chunks::<2>();
            words
                .iter()
                .fold(first_hash, |hash, word| hash ^ u16::from_be_bytes(*word))
        })
}

/// What wakes a reader.
pub(crate) fn topics(view: &View, query: &FeedQuery) -> Vec<Topic> {
    let mut all: Vec<_> = query
        .topics
        .iter()
        .flat_map(|it| view.topics(&it.query()))
        .collect();
    all.extend((!query.topics.is_empty()).then_some(Topic::FeedJournal));
    all.order();
    all.dedup();
    all
}

struct Reading<'a> {
    view: &'a View,
    query: &'a FeedQuery,
    rights: &'a Rights,
}

impl Reading<'_> {
    fn snapshot(&self, cause: ResetCause, batch: Batch) -> Option<(Index, Batch)> {
        let topics = &self.query.topics;
        let mut rows = Vec::new();
        let mut topic_index = None;
        for (number, topic) in topics.iter().enumerate() {
            let answer = self.view.answer(&topic.query(), self.rights);
            let is_new = |row: &Row| !topics.iter().take(number).any(|earlier| earlier.has(row));
            rows.extend(
                rows_of(answer.body)?
                    .into_iter()
                    .filter(|it| topic.has(it) && is_new(it)),
            );
            topic_index = Some(TopicIndex {
                index: answer.index,
                is_filtered: answer.is_filtered,
            });
        }
        let topic_index = topic_index.filter(|_| self.query.is_for_view);
        Some((
            batch.end.index,
            Batch {
                snapshot: Some((cause, rows)),
                topic_index,
                ..batch
            },
        ))
    }

    fn changes(&self, after: Position, batch: Batch) -> (Index, Batch) {
        let (
            FeedQuery {
                topics,
                is_for_view,
                ..
            },
            journal,
        ) = (self.query, self.view.journal());
        let since = after.whole_index();
        let is_quiet = |topic: &FeedTopic| {
            self.view
                .indexes(&topic.query())
                .is_some_and(|indexes| indexes.answer <= since)
        };
        // Reaping may raise the index of a prefix to one that the reader has already passed.
        let is_reaped = *is_for_view && journal.reaped > since;
        if !is_reaped && topics.iter().all(is_quiet) {
            return (journal.turned, batch);
        }
        let filter = RowFilter::new(self.rights);
        let mut has_changed = false;
        let mut shown = |row: &Option<Row>| {
            let row = row
                .as_ref()
                .filter(|row| topics.iter().any(|topic| topic.has(row)))?;
            has_changed = true;
            row.is_shown(&filter).then(|| row.clone())
        };
        let changes = journal.after(after, topics).filter_map(|change| {
            let before = shown(&change.before);
            let after = shown(&change.after);
            let before = before.filter(|_| !is_for_view || after.is_none());
            (before.is_some() || after.is_some()).then_some(Change {
                before,
                after,
                ..*change
            })
        });
        let mut changes: Vec<_> = changes
            .filter_map(|it| self.without_old_value(it))
            .collect();
        changes.reverse();
        let topic = topics.first().filter(|_| *is_for_view);
        let topic = topic.filter(|topic| has_changed || self.moves_alone(topic, since));
        let topic_index = topic.map(|topic| self.index(topic));
        let indexes = [
            changes.last().map(|it| it.index),
            topic_index.map(|it| it.index),
        ];
        let index = indexes
            .into_iter()
            .flatten()
            .fold(journal.turned, Index::max);
        (
            index,
            Batch {
                changes,
                topic_index,
                ..batch
            },
        )
    }

    /// A key without history shows only its present value. A change that is outdated already is
    /// dropped: the batch also has the later one.
    fn without_old_value(&self, mut change: Change) -> Option<Change> {
        let history = self.view.history();
        if let Some(Row::Key(row)) = &change.after
            && history.is_off(row.key())
        {
            self.view
                .kv()
                .get(&row.key_owned())
                .filter(|now| now.value() == row.value())?;
        }
        if let Some(Row::Key(row)) = &mut change.before
            && history.is_off(row.key())
        {
            *row = Arc::new(row.without_value());
        }
        Some(change)
    }

    /// True if the index of a topic may have moved without a change of its rows.
    fn moves_alone(&self, topic: &FeedTopic, since: Index) -> bool {
        let kv = self.view.kv();
        match topic {
            FeedTopic::Key(key) => kv.index > since && kv.get(key).is_none(),
            FeedTopic::Prefix(prefix) => {
                let is_empty = || kv.under(prefix).next().is_none();
                let has_all = prefix.is_empty() || is_empty();
                self.view.journal().reaped > since || kv.index > since && has_all
            }
            _ => true,
        }
    }

    fn index(&self, topic: &FeedTopic) -> TopicIndex {
        let query = topic.query();
        match self.view.indexes(&query) {
            Some(indexes) if *self.rights == Rights::All || !self.query.is_for_view => TopicIndex {
                index: indexes.answer,
                is_filtered: false,
            },
            _ => {
                let answer = self.view.answer(&query, self.rights);
                TopicIndex {
                    index: answer.index,
                    is_filtered: answer.is_filtered,
                }
            }
        }
    }
}

pub(super) fn rows_of(body: Body) -> Option<Vec<Row>> {
    Some(match body {
        Body::Kv(KvBody::Rows(rows)) => rows.into_iter().map(Row::Key).collect(),
        Body::Catalog(CatalogBody::Instances(rows)) => {
            rows.into_iter().map(Arc::new).map(Row::Instance).collect()
        }
        Body::Catalog(CatalogBody::Nodes(rows)) => rows.into_iter().map(Row::Node).collect(),
        Body::Catalog(CatalogBody::Checks(rows)) => rows.into_iter().map(Row::Check).collect(),
        Body::Entries(rows) => rows.into_iter().map(Row::Entry).collect(),
        Body::Trust(trust) => trust.roots.into_iter().map(Row::CaRoot).collect(),
        _ => return None,
    })
}
