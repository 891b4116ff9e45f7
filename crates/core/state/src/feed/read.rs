//! Answers a read of the feed, the ordered stream of changes to rows. A subscriber names the data
//! that it follows (its topics), and the position up to which it has received changes. It gets the
//! later changes from the journal, which stores the recent ones. If that is impossible, it is reset
//! with a snapshot of all its rows.
//!
//! An answer has two indexes. `Batch::end` says where the subscriber continues. The index beside
//! the batch only controls blocking: it is above the subscriber's only if the subscriber should
//! wake. Without changes it is `journal.turned`, the index at which all subscribers were last woken
//! so that idle ones do not fall behind the journal.
//! A `View` is the server's state. The flag `is_for_view` is unrelated: it marks an agent's cache.

use std::sync::Arc;

use tribune_ordering::Order;

use super::position::halves;
use super::{Batch, Change, FeedQuery, FeedTopic, Position, ResetCause, Row, Scope, TopicIndex};
use crate::acl::{Permissions, RowFilter};
use crate::age_clock::AgeClock;
use crate::catalog::CatalogBody;
use crate::ids::Index;
use crate::kv::KvBody;
use crate::query::Body;
use crate::view::View;
use crate::watch::Topic;

/// Answers a subscriber's request for row changes, and returns the reply with its index.
///
/// Sometimes the subscriber needs all current rows instead of only the changes. Returns `None` if
/// the query for those rows fails, as it does when the result would be too large. The caller then
/// reports that the request is too costly.
pub(crate) fn answer(
    view: &View,
    query: &FeedQuery,
    permissions: &Permissions,
) -> Option<(Index, Batch)> {
    let cluster_id = view.system().cluster_id;
    let (first_id_bits, ..) = cluster_id.as_fields();
    let [cluster, _] = halves(first_id_bits);
    let scope = Scope {
        cluster,
        permissions: permissions.fingerprint(),
    };
    let epoch = epoch_hashes(view, view.index()).next().unwrap_or_default();
    let end = Position {
        index: settled_index(view),
        place: None,
        scope: Some(scope),
        epoch,
    };
    let read = FeedRead {
        view,
        query,
        permissions,
    };
    let batch = Batch {
        end,
        expires_ms: permissions.expires_ms(),
        ..Batch::default()
    };

    let Some(position) = query.after else {
        return read.snapshot(ResetCause::Start, batch);
    };
    // The lowest index that ends the subscriber's blocking query.
    let waking_index = Index(position.index.0.saturating_add(1));

    // The subscriber may ask for changes after an index that this server has not reached. This
    // server may simply be lagging, so do not make the subscriber discard its data. Instead, end
    // the blocking query at once by reporting `waking_index`, the subscriber's own index plus one,
    // and leave the subscriber's position unchanged.
    //
    // An ordinary batch of changes never reports an index beyond its end. So the subscriber
    // recognises this case (`Batch::is_reader_ahead`), and can ask the leader whether the cluster
    // has lost writes.
    let may_be_same_cluster = position
        .scope
        .is_some_and(|old_scope| old_scope.cluster == scope.cluster || cluster_id.is_nil());
    if position.index > end.index && may_be_same_cluster {
        let unchanged = Batch {
            end: position,
            ..batch
        };
        return Some((waking_index, unchanged));
    }

    let cause = match reason_to_reset(view, position, scope) {
        Some(cause) => cause,
        None if view.journal().reaches(position, end.index) => {
            return Some(read.changes(position, batch));
        }
        // The subscriber is further behind than the server's buffer of recent changes reaches.
        // Normally it would need a full snapshot, but none of its data has changed in the meantime.
        None if read.are_topics_unchanged(position.whole_index()) => {
            let topic_index = read.cached_topic().map(|topic| read.index(topic));
            let unchanged = Batch {
                topic_index,
                ..batch
            };
            return Some((view.journal().turned, unchanged));
        }
        None => ResetCause::TooOld,
    };
    let (index, batch) = read.snapshot(cause, batch)?;
    // `batch` holds all current rows, which must replace the subscriber's data at once. But a
    // blocking query returns only for an index above the one that the subscriber sent, and the
    // current index may be lower, for example if the cluster has lost writes. So report at least
    // `waking_index`, which is the subscriber's index plus one.
    Some((index.max(waking_index), batch))
}

/// Returns why the rows that a subscriber has at `position` cannot be trusted, or `None`
/// if they can. `scope` identifies this cluster and the subscriber's present permissions.
fn reason_to_reset(view: &View, position: Position, scope: Scope) -> Option<ResetCause> {
    let Some(old_scope) = position.scope else {
        // The subscriber sent only an index. It did not say from which cluster or with which ACL
        // permissions it got its data, so neither can be verified. Just check that this server has
        // reached that index.
        return (position.index > view.index()).then_some(ResetCause::UnknownPosition);
    };
    if old_scope.cluster != scope.cluster {
        Some(ResetCause::UnknownPosition)
    } else if old_scope.permissions != scope.permissions {
        Some(ResetCause::Permissions)
    } else if !has_passed_through(view, position) {
        Some(ResetCause::TooOld)
    } else {
        None
    }
}

/// Returns the index from which a subscriber should continue in its next request. This is normally
/// the current index. But if the last log entry is the empty entry that a new Raft leader writes
/// first, the index before that entry is returned.
///
/// Each leader's part of the log has an id, called its epoch. A subscriber sends back its index
/// together with the epoch. If the server's log assigns that index to another epoch, the server
/// concludes that the subscriber has seen writes that were lost. An empty entry cannot hold the new
/// leader's epoch, so a later entry records it. A subscriber that stopped at the empty entry would
/// thus have a new index with the old epoch, which could look like a loss of writes.
fn settled_index(view: &View) -> Index {
    // Find out whether the last log entry is the empty entry of a new leader, which subscribers
    // must not use as their position. `age_clock` measures the cluster's running time from the
    // timestamps of log entries. An empty entry has no timestamp, so the clock counts as
    // interrupted until the next command.
    let is_last_empty = view
        .system()
        .age_clock
        .as_ref()
        .is_some_and(AgeClock::is_interrupted);
    if is_last_empty {
        Index(view.index().0.saturating_sub(1))
    } else {
        view.index()
    }
}

/// True if the cluster still has every write that a subscriber at `position` has received. Writes
/// can be lost in a restore, or when servers restart from old disk images.
///
/// Each election or restore starts a new section of the log, called an epoch. The subscriber got
/// its last reply during `position.epoch`, which must therefore have lasted at least until
/// `position.index`. If this server's log lacks that epoch, or ends it earlier, the subscriber has
/// seen writes that are gone.
fn has_passed_through(view: &View, position: Position) -> bool {
    epoch_hashes(view, position.index).any(|epoch| epoch == position.epoch)
}

/// Returns a 16-bit hash for each epoch from the index `since` on, newest first. An epoch is the
/// part of the log between two elections, restores or recoveries. A subscriber's position contains
/// one of these hashes, so that a server can check that its own log includes the epoch in which the
/// subscriber read.
fn epoch_hashes(view: &View, since: Index) -> impl Iterator<Item = u16> {
    let cluster_id = view.system().cluster_id;
    let (first_id_bits, ..) = cluster_id.as_fields();
    let [_, first_hash] = halves(first_id_bits);
    let (_, first_epoch) = cluster_id.as_u64_pair();
    // Each election or restore starts a new section of the log, called an epoch. The state records
    // an id for each epoch, so that a server can tell whether a subscriber has seen writes that
    // were lost. Recording begins only when all servers support it. Until then, treat the whole log
    // as one epoch, whose id (`first_epoch`) is taken from the cluster id.
    let implied_epoch = if view.copies().has_begun() {
        None
    } else {
        Some(first_epoch)
    };
    view.copies()
        .epochs_since(since)
        .chain(implied_epoch)
        // An epoch is the part of the log between two elections or restores. Reduce its 64-bit id
        // to the 16 bits that a subscriber sends back with its index.
        //
        // Older versions of Tribune know no epochs, and fill those bits with a part of the cluster
        // id (`first_hash`). The log that they wrote becomes the first epoch after an upgrade. The
        // formula maps that epoch to `first_hash`, so that their subscribers can continue without
        // fetching all rows again.
        .map(move |epoch| first_hash ^ xor_of_words(epoch ^ first_epoch))
}

/// Reduces a number to 16 bits by combining its four 16-bit words. Zero stays zero.
fn xor_of_words(number: u64) -> u16 {
    let bytes = number.to_be_bytes();
    let (words, _) = bytes.as_chunks::<2>();
    words
        .iter()
        .fold(0, |hash, word| hash ^ u16::from_be_bytes(*word))
}

/// Returns the data that the server must watch while `query` blocks. A change to any of it wakes
/// the subscriber.
pub(crate) fn topics(view: &View, query: &FeedQuery) -> Vec<Topic> {
    let mut watched: Vec<_> = query
        .topics
        .iter()
        .flat_map(|topic| view.topics(&topic.query()))
        .collect();
    if !query.topics.is_empty() {
        watched.push(Topic::FeedJournal);
    }
    watched.order();
    watched.dedup();
    watched
}

/// Everything that is needed to answer a subscriber's request for row changes: the current state,
/// the request, and the subscriber's ACL permissions.
struct FeedRead<'a> {
    view: &'a View,
    query: &'a FeedQuery,
    permissions: &'a Permissions,
}

impl FeedRead<'_> {
    /// If the subscriber is a client agent's cache, returns the data that it caches, such as one
    /// service or key prefix. Returns `None` for all other subscribers.
    fn cached_topic(&self) -> Option<&FeedTopic> {
        if self.query.is_for_view {
            self.query.topics.first()
        } else {
            None
        }
    }

    /// True if none of the data that the subscriber follows, such as a service or a key prefix, has
    /// changed after the index `since`. Unlike `is_known_unchanged`, this works for every kind of
    /// data, but may have to read all of its rows.
    fn are_topics_unchanged(&self, since: Index) -> bool {
        self.query
            .topics
            .iter()
            .all(|topic| self.index(topic).index <= since)
    }

    /// Fills `batch` with all current rows that the query subscribes to. A row that matches several
    /// of its subscriptions appears only once.
    fn snapshot(&self, cause: ResetCause, batch: Batch) -> Option<(Index, Batch)> {
        let topics = &self.query.topics;
        let mut rows = Vec::new();
        let mut topic_index = None;
        for (number, topic) in topics.iter().enumerate() {
            let answer = self.view.answer(&topic.query(), self.permissions);
            let is_new = |row: &Row| !topics.iter().take(number).any(|earlier| earlier.has(row));
            rows.extend(
                rows_of(answer.body)?
                    .into_iter()
                    .filter(|row| topic.has(row) && is_new(row)),
            );
            if self.query.is_for_view {
                topic_index = Some(TopicIndex {
                    index: answer.index,
                    is_filtered: answer.is_filtered,
                });
            }
        }
        let index = batch.end.index;
        let filled = Batch {
            snapshot: Some((cause, rows)),
            topic_index,
            ..batch
        };
        Some((index, filled))
    }

    /// Fills `batch` with the recent changes to the subscribed rows that come after `position`.
    fn changes(&self, position: Position, batch: Batch) -> (Index, Batch) {
        let topics = &self.query.topics;
        let is_for_cache = self.query.is_for_view;
        let journal = self.view.journal();
        // The last index of which the subscriber has received every change. If it has received only
        // some of the changes at `position.index`, this is the index before.
        let since = position.whole_index();

        // A KV prefix query reports at least the index of the newest tombstone that has been
        // removed, so that its index never falls. Removing tombstones can thus raise that index
        // without changing any row. A client agent's cache answers such queries itself, so it must
        // be told the new index.
        let cache_missed_reaping = is_for_cache && journal.reaped > since;
        if !cache_missed_reaping
            && topics
                .iter()
                .all(|topic| self.is_known_unchanged(topic, since))
        {
            return (journal.turned, batch);
        }

        let filter = RowFilter::new(self.permissions);
        // Set if any subscribed row has changed, even one that the ACL token may not read.
        let mut has_changed = false;
        let mut changes = Vec::new();
        for change in journal.after(position, topics) {
            let old_row = change.before.as_ref().filter(|row| self.follows(row));
            let new_row = change.after.as_ref().filter(|row| self.follows(row));
            has_changed |= old_row.is_some() || new_row.is_some();

            let mut old_row = old_row.filter(|row| row.is_shown(&filter));
            let new_row = new_row.filter(|row| row.is_shown(&filter));
            if old_row.is_none() && new_row.is_none() {
                continue;
            }
            // A client agent's cache simply overwrites an updated row, so it does not need the old
            // one. It needs the old row only for a deletion, to know what to remove.
            if is_for_cache && new_row.is_some() {
                old_row = None;
            }
            let visible = Change {
                before: old_row.cloned(),
                after: new_row.cloned(),
                ..*change
            };
            if let Some(visible) = self.without_old_value(visible) {
                changes.push(visible);
            }
        }
        // The loop collected the changes newest first, but the subscriber needs them oldest first.
        changes.reverse();

        let topic_index = match self.cached_topic() {
            Some(topic) if has_changed || self.may_index_move_alone(topic, since) => {
                Some(self.index(topic))
            }
            _ => None,
        };
        let mut index = journal.turned;
        if let Some(last) = changes.last() {
            index = index.max(last.index);
        }
        if let Some(topic_index) = topic_index {
            index = index.max(topic_index.index);
        }
        let filled = Batch {
            changes,
            topic_index,
            ..batch
        };
        (index, filled)
    }

    /// True if `row` belongs to one of the subscriber's topics.
    fn follows(&self, row: &Row) -> bool {
        self.query.topics.iter().any(|topic| topic.has(row))
    }

    /// True if the data of `topic` is known not to have changed after the index `since`.
    ///
    /// This check is cheap, because it only looks up the index at which the catalog last changed
    /// that data. No such lookup exists for data outside the catalog, such as KV keys, so the
    /// result for that data is always false.
    fn is_known_unchanged(&self, topic: &FeedTopic, since: Index) -> bool {
        self.view
            .indexes(&topic.query())
            .is_some_and(|indexes| indexes.answer <= since)
    }

    /// Prepares `change` for sending to a client. A KV key can be configured to keep no history,
    /// and clients may then see only its current value. For such a key, this removes the value that
    /// the key had before `change`.
    ///
    /// If the key has since been deleted or given a different value, the value that `change` wrote
    /// must be hidden too, so this returns `None`. The client misses nothing, because it receives
    /// the later change in the same response.
    fn without_old_value(&self, mut change: Change) -> Option<Change> {
        let history = self.view.history();
        if let Some(Row::Key(row)) = &change.after
            && history.is_off(row.key())
        {
            let current = self.view.kv().get(&row.key_owned())?;
            if current.value() != row.value() {
                return None;
            }
        }
        if let Some(Row::Key(row)) = &mut change.before
            && history.is_off(row.key())
        {
            *row = Arc::new(row.without_value());
        }
        Some(change)
    }

    /// True if the `X-Consul-Index` of a query for `topic` may have risen after `since`, even
    /// though none of the query's rows have changed. For example, a query for a missing key reports
    /// the index of the whole KV table. A client agent's cache answers such queries itself, so it
    /// must then be sent the new index.
    fn may_index_move_alone(&self, topic: &FeedTopic, since: Index) -> bool {
        let kv = self.view.kv();
        match topic {
            FeedTopic::Key(key) => kv.index > since && kv.get(key).is_none(),
            FeedTopic::Prefix(prefix) => {
                // A query for the empty prefix, or for a prefix without keys, may report the index
                // of the whole KV table. A write to any key can then raise the index that the query
                // reports.
                let may_have_table_index = prefix.is_empty() || kv.under(prefix).next().is_none();
                let has_table_moved = may_have_table_index && kv.index > since;
                self.view.journal().reaped > since || has_table_moved
            }
            _ => true,
        }
    }

    /// Returns the index that a blocking query for `topic` would report.
    fn index(&self, topic: &FeedTopic) -> TopicIndex {
        let query = topic.query();
        // `View::indexes` is a cheap way to find the `X-Consul-Index` of a catalog query without
        // running it. But a client agent that answers HTTP requests from its cache (`is_for_view`)
        // must also tell its clients whether ACLs have hidden any rows. Only running the query
        // reveals that. So run the query for such an agent, unless ACLs do not apply to its
        // request.
        match self.view.indexes(&query) {
            Some(indexes) if *self.permissions == Permissions::All || !self.query.is_for_view => {
                TopicIndex {
                    index: indexes.answer,
                    is_filtered: false,
                }
            }
            _ => {
                let answer = self.view.answer(&query, self.permissions);
                TopicIndex {
                    index: answer.index,
                    is_filtered: answer.is_filtered,
                }
            }
        }
    }
}

/// Converts the answer to a query into the `Row` values that are sent to subscribers. Returns
/// `None` if the answer is not a list of such rows, for example `CatalogBody::TooCostly`.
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
