//! Follows the change feed, the ordered stream of changes to rows, for many subscribers. Each
//! subscriber has a `FeedReader`.
//!
//! Subscribers with the same query and token form a `Group`. The group's task, `follow`, waits for
//! the next batch of changes and publishes it in `Latest`, so that all of them share that batch and
//! its encodings. Only the last batch is kept. A subscriber that has missed one fetches it for
//! itself, from its own position in the feed, so a slow subscriber needs no queue.
//!
//! A subscriber that is ahead of its server asks the leader. If it is ahead of the leader too, the
//! cluster has lost writes, and the subscriber gets a snapshot. That is called a *rewind*.

mod direct;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::{boxed, spawn};
use tribune_state::feed::{Batch, BatchReuse, FeedQuery, Position};
use tribune_state::{Body, Caller, Query, Source};

use self::direct::DirectReaders;
pub(crate) use self::direct::SendNow;
use crate::shared_answer::{Rows, SharedAnswer};
use crate::{Cluster, ClusterError, Read, Wait};

/// How often a subscriber of the HTTP API is sent a resume point even if its data has not changed.
/// Servers keep only recent changes, so a client with an old resume point would have to fetch all
/// of its data again.
pub const BOOKMARK_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of the blocking query that fetches changes for a client agent's local copy of some
/// data.
const VIEW_WAIT_TIME: Duration = Duration::from_secs(600);

/// If a query for new changes fails or makes no progress, the next query starts at least this long
/// after the previous one started.
const RETRY_TIME: Duration = Duration::from_millis(200);

/// Subscribers with the same query and token share one task, which fetches changes and keeps only
/// the latest batch of them. After each batch, the task pauses this long per subscriber, so that
/// all of them can take the batch before the next one replaces it.
const READER_TIME: Duration = Duration::from_micros(20);
/// After it has passed on a batch of changes, the task that fetches them pauses so that subscribers
/// can keep up. It skips a pause shorter than this, because timers are not precise enough.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The query and token that the subscribers of a group share. Their resume points are not part of
/// the key.
type GroupKey = (FeedQuery, Caller);

/// The registry of an agent's groups of subscribers. Clones refer to the same registry.
#[derive(Clone, Default)]
pub struct Feeds(Arc<Mutex<HashMap<GroupKey, Weak<Group>>>>);

/// One subscription to changes, shared by all subscribers with the same query and token. A single
/// task fetches the changes for all of them.
struct Group {
    source: FeedSource,
    latest: watch::Receiver<Latest>,
    /// The subscribers that are waiting for the next change. The group's task writes it straight to
    /// their connections, which saves waking their own tasks.
    direct: Arc<DirectReaders>,
    _task: AbortOnDropHandle<()>,
}

/// Fetches changes from the cluster with one query and token.
#[derive(Clone)]
struct FeedSource {
    cluster: Arc<dyn Cluster>,
    key: GroupKey,
}

/// What one task has most recently fetched from the change feed, on behalf of all subscribers with
/// the same query and token.
struct Latest {
    /// The most recently fetched changes, or `None` before the first ones. After an error, no more
    /// changes are fetched, and all subscribers get the error.
    fetched: Result<Option<FetchedBatch>, ClusterError>,
    /// The position in the stream of changes at which the subscribed data last changed. If it has
    /// not changed yet, this is the position at which the subscription started.
    quiet_from: Position,
    /// The position up to which the stream of changes has been read. The subscribed data has not
    /// changed between `quiet_from` and here, so an up-to-date subscriber can move its resume point
    /// forward to this position.
    quiet_until: Position,
    /// Counts the rewinds: events, such as a restore, that may have undone writes which subscribers
    /// have received. When it rises, each subscriber checks its position with the leader.
    rewind_count: u64,
}

/// A batch of changes to the subscribed data. It continues the change feed from the position
/// `from`.
struct FetchedBatch {
    from: Position,
    batch: Rows<Batch>,
}

impl Latest {
    /// Returns true if a new subscriber at the position `reader` can join this group.
    ///
    /// A subscriber notices that it is behind by comparing its position with the start of the
    /// latest batch. Before the first batch, it could not notice, so it must have read up to where
    /// the group started.
    fn can_join(&self, reader: Position) -> bool {
        match &self.fetched {
            Ok(Some(_)) => true,
            Ok(None) => has_received_all_up_to(reader, self.quiet_from),
            Err(_) => false,
        }
    }
}

/// Returns true if a subscriber can skip ahead in the change feed, from the position `reader` to
/// `quiet_until`, without missing a change. The subscribed data is known not to have changed
/// between `quiet_from` and `quiet_until`.
fn can_skip_quiet_stretch(reader: Position, quiet_from: Position, quiet_until: Position) -> bool {
    let has_last_change = has_received_all_up_to(reader, quiet_from);
    // The subscriber may already be further along in the change feed than `quiet_until`, even if
    // only by part of one write. Moving it back would make it receive changes twice.
    let would_move_back = reader.index > quiet_until.index;
    // One write can make several changes, and `place` is set if a position in the change feed lies
    // between two of them. Skip ahead only to the end of a whole write.
    let ends_after_whole_write = quiet_until.place.is_none();
    // A scope identifies the cluster and the ACL permissions with which the change feed was read.
    // If the subscriber's scope differs, its data may be wrong even though nothing has changed, so
    // it must not skip ahead.
    let has_same_scope = reader.scope == quiet_until.scope;
    has_last_change && !would_move_back && ends_after_whole_write && has_same_scope
}

/// Returns true if a subscriber at `reader` has all changes of the writes up to `point`.
///
/// One write can make several changes, and a subscriber may have only some of them. Its
/// `whole_index` is the last write that it has received completely.
fn has_received_all_up_to(reader: Position, point: Position) -> bool {
    point.index <= reader.whole_index()
}

/// The point in the history of changes after which a new `FeedReader` starts to receive them.
#[derive(Clone, Copy, Debug)]
pub struct ReaderStart {
    position: Position,
    /// True if the subscriber has already seen changes that the answering server does not have. The
    /// subscriber must then check with the leader whether the cluster has lost writes.
    is_ahead: bool,
}

impl ReaderStart {
    /// Returns the starting point for a subscriber that has already received `first`, a batch of
    /// changes from [`read`].
    pub fn after(first: &Rows<Batch>) -> ReaderStart {
        ReaderStart {
            position: first.end,
            is_ahead: is_reader_ahead(first),
        }
    }
}

/// Receives, in order, each batch of changes after a starting position.
pub struct FeedReader {
    group: Arc<Group>,
    latest: watch::Receiver<Latest>,
    /// The point up to which this subscriber has all changes. It moves forward when `next` returns
    /// a batch, and when a batch is written straight to the subscriber's connection. It also moves
    /// past writes that did not affect the subscribed data.
    position: Position,
    /// A rewind is an event, such as a restore, that may have undone writes which this subscriber
    /// has received. This is the number of rewinds that it knows of. If `Latest::rewind_count`
    /// differs, there has been a new one.
    rewind_count: u64,
    /// A query in progress with which this subscriber fetches changes that it has missed. It is
    /// stored here so that it continues even if the caller cancels a call of `next`.
    catching_up: Option<BoxFuture<'static, Result<Option<Rows<Batch>>, ClusterError>>>,
    send_now: Option<SendNow>,
}

/// Fetches one batch of changes to the data that `query` selects.
///
/// # Errors
/// If the cluster fails the request.
pub async fn read(
    cluster: &dyn Cluster,
    query: FeedQuery,
    options: Read,
) -> Result<Rows<Batch>, ClusterError> {
    batch_of(cluster.ask(Query::Feed(Box::new(query)), options).await?)
}

/// Extracts the list of changes from the answer to a `Query::Feed`, without copying it.
///
/// If the subscriber needs a full snapshot and that snapshot would be too large, the server sends
/// an answer of another type instead. This function therefore reports any other type as
/// `AnswerTooLong`.
pub fn batch_of(answer: Arc<SharedAnswer>) -> Result<Rows<Batch>, ClusterError> {
    let batch = Rows::of(answer, |body| {
        if let Body::Feed(batch) = body {
            Some(&**batch)
        } else {
            None
        }
    });
    batch.map_err(|_| ClusterError::AnswerTooLong)
}

/// Returns true if the subscriber has asked for the changes after an index that the server which
/// sent `batch` has not reached.
fn is_reader_ahead(batch: &Rows<Batch>) -> bool {
    batch.is_reader_ahead(batch.shared().answer().index)
}

impl FeedReader {
    /// Subscribes to the changes that follow those that [`read`] has returned for this query.
    ///
    /// Subscribers with the same query and token form a group, for which one task fetches the
    /// changes. The new subscriber joins that group. It starts a new group if there is none, if the
    /// task has failed, or if joining could make it miss changes.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        query: FeedQuery,
        caller: Caller,
        start: ReaderStart,
    ) -> FeedReader {
        let position = start.position;
        let feeds = cluster.feeds();
        let key = (
            FeedQuery {
                after: None,
                ..query
            },
            caller,
        );
        let existing = feeds.lock().get(&key).and_then(Weak::upgrade);
        let group = existing
            .filter(|group| group.latest.borrow().can_join(position))
            .unwrap_or_else(|| feeds.start_group(cluster, key, position));

        let latest = group.latest.clone();
        let rewind_count = latest.borrow().rewind_count;
        let mut reader = FeedReader {
            latest,
            group,
            position,
            rewind_count,
            catching_up: None,
            send_now: None,
        };
        if start.is_ahead {
            reader.check_position();
        }
        reader
    }

    /// Makes this subscriber fetch its next changes from the leader.
    ///
    /// Call this if the subscriber may have seen writes that the cluster has since lost, as in a
    /// restore from a backup. If the leader really lacks those writes, the leader responds with a
    /// full snapshot of the subscribed data.
    fn check_position(&mut self) {
        let source = self.group.source.clone();
        let after = self.position;
        self.catching_up = Some(Box::pin(async move {
            source.await_leader(after).await.map(Some)
        }));
    }

    /// Makes this subscriber fetch the changes that it has missed with a query of its own.
    fn fetch_missed_changes(&mut self) {
        let source = self.group.source.clone();
        let after = self.position;
        self.catching_up = Some(Box::pin(async move {
            let no_wait = None;
            source.try_fetch(after, no_wait).await
        }));
    }

    /// Registers `send_now`, a function that writes changes straight to this subscriber's
    /// connection.
    ///
    /// While [`FeedReader::next`] is waiting, the background task that fetches changes calls that
    /// function, which is cheaper than waking the tasks of many subscribers. `next` then returns
    /// only the changes that could not be sent that way.
    pub fn send_directly(&mut self, send_now: SendNow) {
        self.send_now = Some(send_now);
    }

    /// Returns the point in the stream of changes up to which this subscriber has received
    /// everything.
    ///
    /// If later writes are known not to have affected the subscribed data, this first moves the
    /// subscriber's position past them, so that the result is as recent as possible.
    pub fn position(&mut self) -> Position {
        // While this subscriber is fetching changes that it has missed, it must not skip ahead in
        // the change feed. The result of that fetch will continue from the current `self.position`.
        let is_catching_up = self.catching_up.is_some();
        let Latest {
            quiet_from,
            quiet_until,
            rewind_count,
            ..
        } = *self.latest.borrow();
        let may_have_lost_writes = rewind_count != self.rewind_count;
        if !is_catching_up
            && !may_have_lost_writes
            && can_skip_quiet_stretch(self.position, quiet_from, quiet_until)
        {
            self.position = quiet_until;
        }
        self.position
    }

    /// The next batch that is not empty. Dropping the future loses nothing.
    ///
    /// # Errors
    /// If the token may no longer read the topics, or no server can send them.
    pub async fn next(&mut self) -> Result<Rows<Batch>, ClusterError> {
        loop {
            let batch = match &mut self.catching_up {
                Some(catching_up) => {
                    let batch = catching_up.await;
                    self.catching_up = None;
                    batch?
                }
                None => self.next_of_group().await?,
            };
            // `batch` is `None` if there are no changes to return yet. The loop then tries again.
            if let Some(batch) = batch {
                self.position = batch.end;
                if !batch.is_empty() {
                    return Ok(batch);
                }
            }
        }
    }

    /// Returns the latest batch of changes that was fetched for all subscribers with this query and
    /// token, if it is the next one that this subscriber needs.
    ///
    /// Otherwise returns `None`, and the caller should try again. If this subscriber has missed
    /// changes, the method first stores a query for them in `catching_up`. If the subscriber is up
    /// to date, the method first waits for a new batch.
    async fn next_of_group(&mut self) -> Result<Option<Rows<Batch>>, ClusterError> {
        let (last_batch, rewind_count) = {
            let latest = self.latest.borrow_and_update();
            let last_batch = match &latest.fetched {
                Ok(Some(fetched)) => Some((fetched.from, fetched.batch.share())),
                Ok(None) => None,
                Err(error) => return Err(error.clone()),
            };
            (last_batch, latest.rewind_count)
        };
        if rewind_count != self.rewind_count {
            self.rewind_count = rewind_count;
            self.check_position();
            return Ok(None);
        }
        let has_missed_changes = match last_batch {
            Some((from, batch)) => match batch.fit(from, self.position) {
                BatchReuse::Next => return Ok(Some(batch)),
                BatchReuse::Known => false,
                BatchReuse::Gap => true,
            },
            None => false,
        };
        if has_missed_changes {
            self.fetch_missed_changes();
            return Ok(None);
        }
        if let Some(send_now) = &self.send_now {
            // Register this subscriber with the task that fetches changes, so that the task writes
            // them straight to the subscriber's connection. Dropping `registration` ends that, and
            // advances `self.position` past the changes that were written.
            let mut registration = self.group.direct.add(&mut self.position, send_now.clone());
            // The task that fetches changes writes a batch to this subscriber's connection only if
            // `registration` already exists. A batch that arrived just before then must be read
            // from `latest` instead, so sleep only if there is no such batch.
            if matches!(self.latest.has_changed(), Ok(false)) {
                // Sleep until the task that fetches changes wakes this subscriber. That happens
                // when a fetch fails, or when the task cannot write a batch to the subscriber's
                // connection itself.
                registration.woken().await;
                return Ok(None);
            }
        }
        self.latest
            .changed()
            .await
            .map_err(|_| ClusterError::Stopping)?;
        Ok(None)
    }
}

impl Feeds {
    /// Spawns a task that fetches the changes after `position` for all subscribers with the query
    /// and token in `key`. Registers the returned `Group` under `key`, so that later subscribers
    /// can share it.
    fn start_group(
        &self,
        cluster: Arc<dyn Cluster>,
        key: GroupKey,
        position: Position,
    ) -> Arc<Group> {
        let source = FeedSource {
            cluster,
            key: key.clone(),
        };
        let (sender, latest) = watch::channel(Latest {
            fetched: Ok(None),
            quiet_from: position,
            quiet_until: position,
            rewind_count: 0,
        });
        let direct = Arc::<DirectReaders>::default();
        let task = spawn(boxed(follow(
            source.clone(),
            sender,
            direct.clone(),
            position,
        )));
        let group = Arc::new(Group {
            source,
            latest,
            direct,
            _task: AbortOnDropHandle::new(task),
        });
        self.lock().insert(key, Arc::downgrade(&group));
        group
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<GroupKey, Weak<Group>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let feeds = self.source.cluster.feeds();
        let mut groups = feeds.lock();
        // Remove the map entry only if its `Weak` is dead. A new `Group` may already have replaced
        // this one under the same key, and must stay.
        if groups
            .get(&self.source.key)
            .is_some_and(|group| group.strong_count() == 0)
        {
            groups.remove(&self.source.key);
        }
    }
}

impl FeedSource {
    /// Fetches the next changes after `after`, a position in the history of changes. If the query
    /// fails temporarily or makes no progress, pauses and returns `None`.
    async fn try_fetch(
        &self,
        after: Position,
        wait_max: Option<Duration>,
    ) -> Result<Option<Rows<Batch>>, ClusterError> {
        let (_, caller) = &self.key;
        let wait = wait_max.map(|max| Wait {
            index: after.whole_index(),
            max,
        });
        let began = Instant::now();
        let options = Read {
            wait,
            ..Read::stale(caller)
        };
        match self.ask(after, options).await {
            Ok(batch) if is_reader_ahead(&batch) => {
                return self.await_leader(after).await.map(Some);
            }
            Ok(batch) if batch.end != after => return Ok(Some(batch)),
            Ok(_) | Err(ClusterError::NoLeader | ClusterError::LeadershipLost) => {}
            Err(error) => return Err(error),
        }
        sleep_until(began + RETRY_TIME).await;
        Ok(None)
    }

    /// Waits until there is a leader, and fetches the changes since `after` from it. Sleeps for
    /// `RETRY_TIME` before each attempt, so that a server that keeps lagging does not flood the
    /// leader with queries.
    async fn await_leader(&self, after: Position) -> Result<Rows<Batch>, ClusterError> {
        loop {
            sleep(RETRY_TIME).await;
            if !self.cluster.contact().known_leader {
                continue;
            }
            match self.ask_leader(after).await {
                Err(ClusterError::NoLeader | ClusterError::LeadershipLost) => {}
                result => return result,
            }
        }
    }

    /// Fetches the changes since the position `after` from the leader.
    ///
    /// If the cluster has lost writes, as in a restore from a snapshot, `after` can be beyond the
    /// end of the leader's log. The subscriber's data is then invalid, so this function fetches a
    /// full copy of the subscribed data instead.
    async fn ask_leader(&self, after: Position) -> Result<Rows<Batch>, ClusterError> {
        let (_, caller) = &self.key;
        let batch = self.ask(after, Read::of(caller)).await?;
        if is_reader_ahead(&batch) {
            return self.ask(Position::UNKNOWN, Read::of(caller)).await;
        }
        Ok(batch)
    }

    async fn ask(&self, after: Position, options: Read) -> Result<Rows<Batch>, ClusterError> {
        let (query, _) = &self.key;
        let query = FeedQuery {
            after: Some(after),
            ..query.clone()
        };
        let options = Read {
            source: Source::Agent,
            ..options
        };
        read(&*self.cluster, query, options).await
    }
}

/// Repeatedly fetches the next changes to the data that a query selects, and passes them to all
/// subscribers with that query and the same token.
async fn follow(
    source: FeedSource,
    latest: watch::Sender<Latest>,
    direct: Arc<DirectReaders>,
    mut position: Position,
) {
    let (query, _) = &source.key;
    let wait_max = if query.is_for_view {
        VIEW_WAIT_TIME
    } else {
        BOOKMARK_INTERVAL
    };
    loop {
        let batch = match source.try_fetch(position, Some(wait_max)).await {
            Ok(Some(batch)) => batch,
            Ok(None) => continue,
            Err(error) => {
                latest.send_modify(|latest| latest.fetched = Err(error));
                direct.wake_all();
                return;
            }
        };
        // `position` is the end of the previous batch, and `quiet_from` is the end of the last
        // batch that had changes. Subscribers are not woken for empty batches, so they may still be
        // at `quiet_from`. Publish that as the start of this batch, or they would conclude that
        // they had missed changes.
        let from = latest.borrow().quiet_from;
        // The batch "rewinds" if it replaces the subscribers' data with a full snapshot because the
        // cluster may have lost writes, as after a restore. A snapshot never counts as empty, so
        // the subscribers are woken below.
        let is_rewind = batch.rewinds(position);
        position = batch.end;
        let has_news = !batch.is_empty();
        // Even an empty batch advances the position in the feed, but it wakes no subscriber. Store
        // the new position in `quiet_until`, from where `FeedReader::position` picks it up for a
        // subscriber that is up to date.
        latest.send_if_modified(|latest| {
            latest.rewind_count += u64::from(is_rewind);
            latest.quiet_until = position;
            if has_news {
                latest.quiet_from = position;
                latest.fetched = Ok(Some(FetchedBatch {
                    from,
                    batch: batch.share(),
                }));
            }
            has_news
        });
        if has_news {
            // Each subscriber holds a receiver of `latest`.
            let subscribers = u32::try_from(latest.receiver_count()).unwrap_or(u32::MAX);
            let pause = READER_TIME * subscribers;
            let until = Instant::now() + pause;
            // Write the batch straight to the connections of the waiting subscribers. Where that is
            // not possible, for example because a connection is busy, `offer` wakes the subscriber
            // to send the batch itself.
            direct.offer(from, &batch).await;
            if pause >= PAUSE_MIN {
                sleep_until(until).await;
            }
        }
        tokio::task::yield_now().await;
    }
}
