//! Follows the feed for many readers. Those with the same topics and token form a group: one task
//! waits for the next batch, and all of them get it and share its encodings.
//!
//! A group keeps only its last batch. A reader that has missed one reads for itself, from its own
//! position, so a slow reader needs no queue.
//!
//! A reader that is ahead of its server asks the leader. If it is ahead of the leader too, the
//! cluster has lost writes, and the reader gets a snapshot.

mod direct;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tribune_base::task::{boxed, spawn};
use tribune_state::feed::{Batch, FeedQuery, Fit, Position};
use tribune_state::{Body, Caller, Query, Source};

use self::direct::DirectReaders;
pub(crate) use self::direct::SendNow;
use crate::shared_answer::{Rows, SharedAnswer};
use crate::{Cluster, ClusterError, Read, Wait};

/// The position of a quiet feed is at most this old. Views do not need that.
pub const BOOKMARK_INTERVAL: Duration = Duration::from_secs(5);
const VIEW_WAIT_TIME: Duration = Duration::from_secs(600);

/// The next read begins no sooner after one that failed or brought nothing.
const RETRY_TIME: Duration = Duration::from_millis(200);

/// A group waits this long for each reader before it reads on, so that all get the last batch.
const READER_TIME: Duration = Duration::from_micros(20);
/// Timers are no more exact than this.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Topics without a position, and a token.
type GroupKey = (FeedQuery, Caller);

/// The groups of an agent. A clone shares them.
#[derive(Clone, Default)]
pub struct Feeds(Arc<Mutex<HashMap<GroupKey, Weak<Group>>>>);

struct Group {
    source: FeedSource,
    latest: watch::Receiver<Latest>,
    direct: Arc<DirectReaders>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone)]
struct FeedSource {
    cluster: Arc<dyn Cluster>,
    key: GroupKey,
}

struct Latest {
    /// The last batch, with the position before it. An error ends the group.
    batch: Result<Option<(Position, Rows<Batch>)>, ClusterError>,
    /// Nothing has changed between these two.
    quiet: (Position, Position),
    /// Counts the times that the servers may have lost writes which the group had seen.
    rewinds: u64,
}

impl Latest {
    /// Without a batch, a reader from before the start of the group would not notice its gap.
    fn serves(&self, reader: Position) -> bool {
        match &self.batch {
            Ok(batch) => batch.is_some() || self.quiet.0.index <= reader.whole_index(),
            Err(_) => false,
        }
    }
}

/// Where a reader begins.
#[derive(Clone, Copy, Debug)]
pub struct ReaderStart {
    position: Position,
    is_ahead: bool,
}

impl ReaderStart {
    /// The end of a batch that [`read`] has returned.
    pub fn after(first: &Rows<Batch>) -> ReaderStart {
        ReaderStart {
            position: first.end,
            is_ahead: is_reader_ahead(first),
        }
    }
}

/// Gets each batch after a position.
pub struct FeedReader {
    group: Arc<Group>,
    latest: watch::Receiver<Latest>,
    position: Position,
    /// The rewinds of its group after which it has checked its own position.
    rewinds: u64,
    /// Its own read after a gap. It may take longer than the caller waits for one batch.
    catching_up: Option<BoxFuture<'static, Result<Option<Rows<Batch>>, ClusterError>>>,
    send_now: Option<SendNow>,
}

/// Reads the feed once.
///
/// # Errors
/// If the cluster fails the request.
pub async fn read(
    cluster: &dyn Cluster,
    query: FeedQuery,
    read: Read,
) -> Result<Rows<Batch>, ClusterError> {
    batch_of(cluster.ask(Query::Feed(Box::new(query)), read).await?)
}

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

fn is_reader_ahead(batch: &Rows<Batch>) -> bool {
    batch.is_reader_ahead(batch.shared().answer().index)
}

impl FeedReader {
    /// Goes on after the end of a batch that [`read`] has returned for this query.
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
        let known = feeds.lock().get(&key).and_then(Weak::upgrade);
        let group = known
            .filter(|group| group.latest.borrow().serves(position))
            .unwrap_or_else(|| {
                let source = FeedSource {
                    cluster,
                    key: key.clone(),
                };
                let first = Latest {
                    batch: Ok(None),
                    quiet: (position, position),
                    rewinds: 0,
                };
                let (sender, latest) = watch::channel(first);
                let direct = Arc::<DirectReaders>::default();
                let task = spawn(boxed(follow(
                    source.clone(),
                    sender,
                    direct.clone(),
                    position,
                )));
                let _task = AbortOnDropHandle::new(task);
                let group = Arc::new(Group {
                    source,
                    latest,
                    direct,
                    _task,
                });
                feeds.lock().insert(key, Arc::downgrade(&group));
                group
            });
        let latest = group.latest.clone();
        let rewinds = latest.borrow().rewinds;
        let mut reader = FeedReader {
            latest,
            group,
            position,
            rewinds,
            catching_up: None,
            send_now: None,
        };
        if start.is_ahead {
            reader.check_position();
        }
        reader
    }

    /// Takes its next batch from the leader, because its position may be in a lost history.
    fn check_position(&mut self) {
        let source = self.group.source.clone();
        let after = self.position;
        self.catching_up = Some(Box::pin(async move {
            source.await_leader(after).await.map(Some)
        }));
    }

    /// Lets the group send batches itself while [`FeedReader::next`] waits. That then returns only
    /// the others.
    pub fn send_directly(&mut self, send_now: SendNow) {
        self.send_now = Some(send_now);
    }

    /// The newest position up to which it has all changes.
    pub fn position(&mut self) -> Position {
        let Latest {
            quiet: (from, until),
            rewinds,
            ..
        } = *self.latest.borrow();
        if rewinds != self.rewinds {
            return self.position;
        }
        let is_within =
            from.index <= self.position.whole_index() && self.position.index <= until.index;
        let is_whole = until.place.is_none() && self.catching_up.is_none();
        if is_within && is_whole && self.position.scope == until.scope {
            self.position = until;
        }
        self.position
    }

    /// The next batch that is not empty. Dropping the future loses nothing.
    ///
    /// # Errors
    /// If the token may not read on, or no server can send the topics.
    pub async fn next(&mut self) -> Result<Rows<Batch>, ClusterError> {
        loop {
            let batch = match &mut self.catching_up {
                Some(read) => {
                    let batch = read.await;
                    self.catching_up = None;
                    batch?
                }
                None => self.next_of_group().await?,
            };
            if let Some(batch) = batch {
                self.position = batch.end;
                if !batch.is_empty() {
                    return Ok(batch);
                }
            }
        }
    }

    /// The last batch of the group if it fits. Otherwise waits for another, or begins to catch up.
    async fn next_of_group(&mut self) -> Result<Option<Rows<Batch>>, ClusterError> {
        let (last_batch, rewinds) = {
            let latest = self.latest.borrow_and_update();
            let last_batch = latest.batch.as_ref().map_err(ClusterError::clone)?;
            (
                last_batch
                    .as_ref()
                    .map(|(from, batch)| (*from, batch.share())),
                latest.rewinds,
            )
        };
        if rewinds != self.rewinds {
            self.rewinds = rewinds;
            self.check_position();
            return Ok(None);
        }
        let fit = match last_batch {
            Some((from, batch)) => match batch.fit(from, self.position) {
                Fit::Next => return Ok(Some(batch)),
                fit => fit,
            },
            None => Fit::Known,
        };
        if fit == Fit::Gap {
            let source = self.group.source.clone();
            let after = self.position;
            self.catching_up = Some(Box::pin(async move { source.read(after, None).await }));
            return Ok(None);
        }
        if let Some(send_now) = &self.send_now {
            let mut reader = self.group.direct.add(&mut self.position, send_now.clone());
            // A batch from before `add` was not offered to it.
            if self
                .latest
                .has_changed()
                .is_ok_and(|has_changed| !has_changed)
            {
                reader.woken().await;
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
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<GroupKey, Weak<Group>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let feeds = self.source.cluster.feeds();
        let mut groups = feeds.lock();
        // A new group may have its place.
        if groups
            .get(&self.source.key)
            .is_some_and(|group| group.strong_count() == 0)
        {
            groups.remove(&self.source.key);
        }
    }
}

impl FeedSource {
    /// None after a pause, if the read has failed for now or brought no progress.
    async fn read(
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
        match self
            .ask(
                after,
                Read {
                    wait,
                    ..Read::stale(caller)
                },
            )
            .await
        {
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

    /// The batch from a position to the newest state of the cluster, once there is a leader. The
    /// pause comes first, so that a server that keeps lagging does not flood the leader.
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
        read(
            &*self.cluster,
            query,
            Read {
                source: Source::Agent,
                ..options
            },
        )
        .await
    }
}

async fn follow(
    source: FeedSource,
    latest: watch::Sender<Latest>,
    direct: Arc<DirectReaders>,
    mut position: Position,
) {
    let wait_max = if source.key.0.is_for_view {
        VIEW_WAIT_TIME
    } else {
        BOOKMARK_INTERVAL
    };
    loop {
        let batch = match source.read(position, Some(wait_max)).await {
            Ok(Some(batch)) => batch,
            Ok(None) => continue,
            Err(error) => {
                latest.send_modify(|latest| latest.batch = Err(error));
                return direct.wake_all();
            }
        };
        let from = latest.borrow().quiet.0;
        let is_rewind = batch.rewinds(position);
        position = batch.end;
        let has_news = latest.send_if_modified(|latest| {
            latest.rewinds += u64::from(is_rewind);
            latest.quiet.1 = position;
            if !batch.is_empty() {
                latest.quiet.0 = position;
                latest.batch = Ok(Some((from, batch.share())));
            }
            !batch.is_empty()
        });
        if has_news {
            let pause = READER_TIME * u32::try_from(latest.receiver_count()).unwrap_or(u32::MAX);
            let until = Instant::now() + pause;
            direct.offer(from, &batch).await;
            if pause >= PAUSE_MIN {
                sleep_until(until).await;
            }
        }
        tokio::task::yield_now().await;
    }
}
