//! Answers a read of the feed, the ordered stream of changes to rows. A subscriber names its topics
//! and its position. It gets the later changes from the journal, which stores the recent ones, or
//! else is reset with a snapshot of all its rows.
//!
//! An answer has two indexes. `Batch::end` says where the subscriber continues. The *blocking
//! index* beside the batch wakes the subscriber if it is above the subscriber's own index. An
//! agent's cache also gets a `TopicIndex`, which it passes on to its own clients.
//!
//! An *epoch* is the part of the log between two elections, restores or recoveries. A position
//! names its epoch, so that a server can tell whether the subscriber has seen lost writes.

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

/// Answers a subscriber's request from the server's state `view`, and returns the batch with its
/// blocking index. Returns `None` if a snapshot is needed but its query fails, as it does when the
/// result would be too large. The caller then reports that the request is too costly.
pub(crate) fn answer(
    view: &View,
    query: &FeedQuery,
    permissions: &Permissions,
) -> Option<(Index, Batch)> {
    let scope = current_scope(view, permissions);
    let end = current_position(view, scope);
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

    // If the subscriber is ahead, this server may simply be lagging, so the subscriber keeps its
    // rows and position. An index beyond the end of the batch tells it (`Batch::is_reader_ahead`)
    // to ask the leader whether the cluster has lost writes.
    if position.index > end.index && may_be_from_this_cluster(view, position, scope) {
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
        // This server's journal of recent changes does not go back to the subscriber's position.
        // The subscriber would normally be sent all its rows again, but that is unnecessary,
        // because none of them have changed.
        None if read.are_topics_unchanged(position.whole_index()) => {
            let topic_index = read.cached_topic().map(|topic| read.topic_index(topic));
            let unchanged = Batch {
                topic_index,
                ..batch
            };
            return Some((read.idle_index(), unchanged));
        }
        None => ResetCause::TooOld,
    };
    let (index, batch) = read.snapshot(cause, batch)?;
    // The subscriber is being sent all its rows again. Its blocking query returns only if the
    // answer's index is above the subscriber's own, so report at least `waking_index`. The current
    // index can be lower, for example if the cluster has lost writes.
    Some((index.max(waking_index), batch))
}

/// Returns the position in the stream of changes at which a subscriber stands once it has received
/// every change that this server has.
fn current_position(view: &View, scope: Scope) -> Position {
    let epoch = epoch_hashes(view, view.index()).next().unwrap_or_default();
    Position {
        index: index_to_continue_from(view),
        // One write can change several rows at the same index. `None` means that the subscriber has
        // received all of those changes.
        place: None,
        scope: Some(scope),
        epoch,
    }
}

/// True if a subscriber's `position` may come from this cluster, which `scope` identifies. A server
/// that has no cluster id yet cannot rule that out.
fn may_be_from_this_cluster(view: &View, position: Position, scope: Scope) -> bool {
    let is_cluster_unknown = view.system().cluster_id.is_nil();
    position
        .scope
        .is_some_and(|old_scope| old_scope.cluster == scope.cluster || is_cluster_unknown)
}

/// Identifies this cluster, by the first 16 bits of its id, and the subscriber's ACL permissions.
fn current_scope(view: &View, permissions: &Permissions) -> Scope {
    let (first_id_bits, ..) = view.system().cluster_id.as_fields();
    let [cluster, _] = halves(first_id_bits);
    Scope {
        cluster,
        permissions: permissions.fingerprint(),
    }
}

/// Returns why the rows that a subscriber has at `position` cannot be trusted, or `None`
/// if they can. `scope` identifies this cluster and the subscriber's present permissions.
fn reason_to_reset(view: &View, position: Position, scope: Scope) -> Option<ResetCause> {
    let Some(old_scope) = position.scope else {
        // The subscriber sent only an index, without saying from which cluster and with which
        // permissions it got its rows. So trust those rows, unless the index is ahead of this
        // server's.
        return (position.index > view.index()).then_some(ResetCause::UnknownPosition);
    };
    if old_scope.cluster != scope.cluster {
        Some(ResetCause::UnknownPosition)
    } else if old_scope.permissions != scope.permissions {
        Some(ResetCause::Permissions)
    } else if !has_all_writes_up_to(view, position) {
        Some(ResetCause::TooOld)
    } else {
        None
    }
}

/// Returns the index from which a subscriber should continue: the current index, or the one before
/// if the last log entry is the empty entry that a new Raft leader writes first.
///
/// The new leader's epoch is recorded only by a later entry. A subscriber that stopped at the empty
/// entry would have a new index with the old epoch, which could look like a loss of writes.
fn index_to_continue_from(view: &View) -> Index {
    // Find out whether the last log entry is a new leader's empty entry. `age_clock`, which
    // measures the cluster's running time, shows this: it pauses at an empty entry, and resumes at
    // the next command.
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
/// A position names its epoch, a stretch of the log that ends at an election, restore or recovery.
/// The writes are intact if that epoch lasted at least until the position's index.
fn has_all_writes_up_to(view: &View, position: Position) -> bool {
    epoch_hashes(view, position.index).any(|epoch| epoch == position.epoch)
}

/// Returns a 16-bit hash of each epoch from the index `since` on, newest first. An epoch is a
/// stretch of the log that ends at an election, restore or recovery. A subscriber presents such a
/// hash with its index, so that the server can detect lost writes.
fn epoch_hashes(view: &View, since: Index) -> impl Iterator<Item = u16> {
    let cluster_id = view.system().cluster_id;
    // The epochs (the stretches of the log between elections, restores and recoveries) are recorded
    // in the tables for replication between datacenters, but only once all servers support that.
    // Until then, treat the whole log as one epoch, whose id is taken from the cluster id.
    let replication = view.copies();
    let implied_epoch = if replication.has_begun() {
        None
    } else {
        Some(first_epoch(cluster_id))
    };
    replication
        .epochs_since(since)
        .chain(implied_epoch)
        .map(move |epoch| hash_epoch(epoch, cluster_id))
}

/// Returns the id of a cluster's first epoch, which is the low 64 bits of the cluster's id.
fn first_epoch(cluster_id: uuid::Uuid) -> u64 {
    let (_, low_bits) = cluster_id.as_u64_pair();
    low_bits
}

/// Reduces the id of an epoch to the 16 bits that a subscriber's position stores.
///
/// Older versions of Tribune know no epochs, and put a part of the cluster id in these bits. The
/// first epoch hashes to that value, so that their subscribers can continue after an upgrade
/// without fetching all rows again.
fn hash_epoch(epoch: u64, cluster_id: uuid::Uuid) -> u16 {
    let (first_id_bits, ..) = cluster_id.as_fields();
    let [_, hash_of_first_epoch] = halves(first_id_bits);
    let difference = xor_of_words(epoch ^ first_epoch(cluster_id));
    hash_of_first_epoch ^ difference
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

/// One subscriber's request, with the server's state (`view`) and the subscriber's ACL permissions.
struct FeedRead<'a> {
    view: &'a View,
    query: &'a FeedQuery,
    permissions: &'a Permissions,
}

impl FeedRead<'_> {
    /// True if the subscriber is a client agent's cache, which follows a single topic.
    fn is_for_cache(&self) -> bool {
        self.query.is_for_view
    }

    /// Returns the index to report when the subscriber's rows have not changed. The subscriber's
    /// blocking query ends only if this index is above the subscriber's own.
    ///
    /// The index rises each time new changes have filled half of the journal. An idle subscriber
    /// thus wakes and gets a newer position, before its old one drops out of the journal.
    fn idle_index(&self) -> Index {
        self.view.journal().turned
    }

    /// If the subscriber is a client agent's cache, returns the data that it caches, such as one
    /// service or key prefix. Returns `None` for all other subscribers.
    fn cached_topic(&self) -> Option<&FeedTopic> {
        if self.is_for_cache() {
            self.query.topics.first()
        } else {
            None
        }
    }

    /// True if none of the subscriber's topics has changed after the index `since`. Unlike
    /// `is_known_unchanged`, this works for every topic, but may have to read all of its rows.
    fn are_topics_unchanged(&self, since: Index) -> bool {
        self.query
            .topics
            .iter()
            .all(|topic| self.topic_index(topic).index <= since)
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
            if self.is_for_cache() {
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
        let journal = self.view.journal();
        // The last index of which the subscriber has received every change.
        let since = position.whole_index();

        // Removing tombstones can raise the index of a KV prefix query without changing any row. A
        // client agent's cache answers such queries itself, so it needs the new index.
        let tombstones_removed_at = journal.reaped;
        let cache_needs_new_index = self.is_for_cache() && tombstones_removed_at > since;
        let is_unchanged = |topic: &FeedTopic| self.is_known_unchanged(topic, since);
        if !cache_needs_new_index && topics.iter().all(is_unchanged) {
            return (self.idle_index(), batch);
        }

        let filter = RowFilter::new(self.permissions);
        // Set if any subscribed row has changed, even one that the ACL token may not read.
        let mut has_changed = false;
        let mut changes = Vec::new();
        for change in journal.after(position, topics) {
            let old_row = change.before.as_ref().filter(|row| self.follows(row));
            let new_row = change.after.as_ref().filter(|row| self.follows(row));
            has_changed |= old_row.is_some() || new_row.is_some();

            let old_row = old_row.filter(|row| row.is_shown(&filter));
            let new_row = new_row.filter(|row| row.is_shown(&filter));
            if let Some(to_send) = self.change_to_send(change, old_row, new_row) {
                changes.push(to_send);
            }
        }
        // The journal yields the changes newest first, but the subscriber needs them oldest first.
        changes.reverse();

        let topic_index = match self.cached_topic() {
            Some(topic) if has_changed || self.may_index_move_alone(topic, since) => {
                Some(self.topic_index(topic))
            }
            _ => None,
        };
        let mut index = self.idle_index();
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

    /// Returns `change` as it is sent to a subscriber, or `None` if nothing is left to send.
    /// `old_row` and `new_row` are the row before and after the change. The caller sets either to
    /// `None` if the subscriber does not follow that row or may not read it.
    fn change_to_send(
        &self,
        change: &Change,
        old_row: Option<&Row>,
        new_row: Option<&Row>,
    ) -> Option<Change> {
        if old_row.is_none() && new_row.is_none() {
            return None;
        }
        // A client agent's cache simply overwrites an updated row. It needs the old row only for a
        // deletion, to know what to remove.
        let is_cache_update = self.is_for_cache() && new_row.is_some();
        let old_row = if is_cache_update { None } else { old_row };
        self.withhold_outdated_values(Change {
            before: old_row.cloned(),
            after: new_row.cloned(),
            ..*change
        })
    }

    /// True if `row` belongs to one of the subscriber's topics.
    fn follows(&self, row: &Row) -> bool {
        self.query.topics.iter().any(|topic| topic.has(row))
    }

    /// True if a cheap lookup shows that `topic` has not changed after the index `since`. Only the
    /// catalog has such a lookup, so the result is false for other topics, such as KV keys.
    fn is_known_unchanged(&self, topic: &FeedTopic, since: Index) -> bool {
        self.view
            .indexes(&topic.query())
            .is_some_and(|indexes| indexes.answer <= since)
    }

    /// Removes the old value from the change of a KV key that keeps no history, because clients may
    /// see only the current value of such a key.
    ///
    /// Returns `None` if the value that `change` wrote is outdated too. The subscriber misses
    /// nothing, because it receives the later change in the same batch.
    fn withhold_outdated_values(&self, mut change: Change) -> Option<Change> {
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
                let were_tombstones_removed = self.view.journal().reaped > since;
                were_tombstones_removed || has_table_moved
            }
            // Only KV keys and prefixes are checked in detail. For other data, assume that
            // `X-Consul-Index` may have risen, so that the caller sends the current index to the
            // client agent.
            _ => true,
        }
    }

    /// Returns the index that a blocking query for `topic` would report.
    fn topic_index(&self, topic: &FeedTopic) -> TopicIndex {
        let query = topic.query();
        // `View::indexes` finds the index of a catalog query without running it. But an agent's
        // cache must also report whether ACLs have hidden any rows, which only running the query
        // reveals.
        let must_run_query = self.is_for_cache() && *self.permissions != Permissions::All;
        match self.view.indexes(&query) {
            Some(indexes) if !must_run_query => TopicIndex {
                index: indexes.answer,
                is_filtered: false,
            },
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
