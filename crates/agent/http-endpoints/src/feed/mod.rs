//! `/v1/feed`: streams the changes of some topics, such as a key prefix, as server-sent events.
//!
//! Changes arrive from the cluster in batches, and each batch is sent in one or more parts. The
//! connection asks for the next part only after it has sent the previous one, so a slow client
//! holds just one batch in memory. A client that falls behind the recent changes that the server
//! keeps gets a reset event. A periodic bookmark event tells the client its position in the feed.

mod events;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CACHE_CONTROL, HeaderName, HeaderValue};
use tokio::time::{Instant, sleep_until};
use tribune_cluster::feed_streams::{BOOKMARK_INTERVAL, FeedReader, ReaderStart};
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{Contact, Read, feed_streams};
use tribune_http_api::api::reports::{ListenerKey, Listening};
use tribune_http_api::feed_request::{FeedRequest, Filters, Start, Values};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_http_server::memory::{Reservation, Transfer};
use tribune_state::Caller;
use tribune_state::catalog::translate_row;
use tribune_state::feed::{Batch, FeedQuery, FeedTopic, Row};

const TYPE_EVENTS: HeaderValue = HeaderValue::from_static("text/event-stream");
/// Tells nginx to pass each event on at once.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// A batch of changes up to this size is encoded once for all clients that need no filtering or
/// address translation. A larger one is encoded in parts for each client, so that its whole
/// encoding need not stay in memory.
const SHARED_BYTES_MAX: usize = 16 << 10;
/// The most that one batch counts against the memory budget for responses. The cap is safe, because
/// a batch mostly holds pointers to rows that are in memory anyway.
const COUNTED_BYTES_MAX: usize = 16 << 20;

pub async fn stream(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let read = Read {
        wait: None,
        ..Options::parse(&call, &api.config)?.read
    };
    let FeedRequest {
        topics,
        start,
        values,
        filters,
    } = FeedRequest::parse(&api, &call)?;
    let after = match start {
        Start::Snapshot => None,
        Start::Now => {
            let latest =
                feed_streams::read(&*api.cluster, FeedQuery::default(), read.clone()).await?;
            Some(latest.end)
        }
        Start::After(position) => Some(position),
    };
    let report_watched_key = |topic: &FeedTopic| {
        let (FeedTopic::Key(key) | FeedTopic::Prefix(key)) = topic else {
            return None;
        };
        api.reports.listen(ListenerKey {
            key: key.clone(),
            address: call.transfer.client,
            recurse: matches!(topic, FeedTopic::Prefix(_)),
            feed: true,
        })
    };
    let query = FeedQuery {
        topics,
        after,
        // This stream of changes goes to an HTTP client. The flag is only for a client agent that
        // reads changes to fill its own cache.
        is_for_view: false,
    };
    let first_batch = feed_streams::read(&*api.cluster, query.clone(), read).await?;
    let mut feed = Box::new(Feed {
        _listening: query.topics.iter().filter_map(report_watched_key).collect(),
        api,
        transfer: call.transfer,
        values,
        filters,
        reader: Reader::New(query, call.caller, ReaderStart::after(&first_batch)),
        sending: None,
        bookmark_at: Instant::now(),
    });
    feed.start_sending(first_batch).await?;
    // The state becomes `None` after an error event, which ends the stream.
    let parts = stream::unfold(Some(feed), |feed| async move {
        let mut feed = feed?;
        match feed.next().await {
            Ok(Some(part)) => Some((part, Some(feed))),
            Ok(None) => None,
            Err(error) => Some((events::error(&error).into(), None)),
        }
    });
    let reply = Reply::streaming(TYPE_EVENTS, parts);
    Ok(reply
        .with_text(CACHE_CONTROL, "no-cache")
        .with_text(BUFFERING, "no"))
}

/// The state of one client's event stream.
struct Feed {
    api: Arc<Api>,
    transfer: Arc<Transfer>,
    values: Values,
    filters: Option<Box<Filters>>,
    reader: Reader,
    sending: Option<Sending>,
    /// When to send the next `bookmark` event, which tells the client its position in the feed.
    bookmark_at: Instant,
    /// While these guards exist, the agent lists this client as a watcher of the KV keys that it
    /// streams. Operators see the watchers in the output of `tribune kv applied`.
    _listening: Vec<Listening>,
}

/// The source of the changes for one HTTP stream. It stays `New` until the connection first asks
/// for data, and only then creates its `FeedReader`.
///
/// Creating a `FeedReader` may spawn a task that several streams share. If the HTTP handler did
/// that, the task would land on the runtime for slow requests, where other work could delay it.
enum Reader {
    New(FeedQuery, Caller, ReaderStart),
    Joined(FeedReader),
}

/// The batch that is being sent: either already encoded, or encoded one part at a time.
enum Sending {
    Whole(Bytes),
    Parts {
        batch: Box<Batch>,
        /// The position of the first entry of `batch` that has not been encoded yet.
        next: usize,
        _memory: Option<Reservation>,
    },
}

impl Feed {
    /// Waits for the next bytes of the stream. Returns `None` when the agent is stopping.
    async fn next(&mut self) -> Result<Option<Bytes>, HttpError> {
        loop {
            if let Some(part) = self.next_part() {
                return Ok(Some(part));
            }
            let reader = match &mut self.reader {
                Reader::Joined(reader) => reader,
                Reader::New(query, caller, start) => {
                    let cluster = self.api.cluster.clone();
                    let query = std::mem::take(query);
                    self.reader =
                        Reader::Joined(FeedReader::new(cluster, query, caller.clone(), *start));
                    continue;
                }
            };
            let batch = tokio::select! {
                biased;
                () = self.api.lifecycle.ending.cancelled() => return Ok(None),
                () = sleep_until(self.bookmark_at) => None,
                batch = reader.next() => Some(batch?),
            };
            let Some(batch) = batch else {
                // No changes have arrived, and the periodic `bookmark` event is due. It tells the
                // client from where it can resume the stream.
                self.bookmark_at = Instant::now() + BOOKMARK_INTERVAL;
                let bookmark = events::bookmark(reader.position(), self.api.cluster.contact());
                return Ok(Some(bookmark.into()));
            };
            Box::pin(self.start_sending(batch)).await?;
        }
    }

    /// Prepares a batch of changes for this client, and stores it in `self.sending`.
    async fn start_sending(&mut self, changes: Rows<Batch>) -> Result<(), HttpError> {
        let batch_bytes = changes.rows().map(Row::bytes).sum::<usize>();
        let values = self.values;
        let translates = self.api.translates_addresses();
        let is_same_for_all_clients = self.filters.is_none() && !translates;
        let is_small_change = changes.snapshot.is_none() && batch_bytes <= SHARED_BYTES_MAX;
        if is_same_for_all_clients && is_small_change {
            // Cache the encoded changes for other clients. Each choice of `values` gives different
            // bytes, so each has its own cache slot.
            let cache_slot = values as usize;
            let encoded = changes
                .shared()
                .encoded(cache_slot, |_: &_| encode_whole(&changes, values).into());
            self.sending = Some(Sending::Whole(encoded));
            return Ok(());
        }

        let reserved_bytes = batch_bytes.min(COUNTED_BYTES_MAX);
        let mut memory = self
            .api
            .budgets
            .reserve_answer(&self.transfer, reserved_bytes)
            .await?;
        let mut batch = match self.filters.clone() {
            None => Batch::clone(&changes),
            Some(filters) => {
                let work = async move { events::filtered(&changes, &filters) };
                self.api.long_work.run(work).await??
            }
        };
        if translates {
            translate_addresses(&mut batch);
        }
        if let Some(memory) = &mut memory {
            // The batch now only waits for the client to read it. If the client is slow and other
            // requests need the reserved memory, this stream may be aborted.
            memory.server_is_done(reserved_bytes);
        }
        self.sending = Some(Sending::Parts {
            batch: Box::new(batch),
            next: 0,
            _memory: memory,
        });
        Ok(())
    }

    /// Returns the next bytes of the batch that is being sent, or `None` if there are no more.
    fn next_part(&mut self) -> Option<Bytes> {
        let part = match self.sending.take()? {
            Sending::Whole(bytes) => bytes,
            Sending::Parts {
                batch,
                next,
                _memory,
            } => {
                let (part, after_part) =
                    events::part(&batch, next, self.values, self.api.cluster.contact());
                if after_part < events::count(&batch) {
                    self.sending = Some(Sending::Parts {
                        batch,
                        next: after_part,
                        _memory,
                    });
                }
                part.into()
            }
        };
        // Encoding stops only when `part` is full or no changes are left to send. So an empty
        // `part` means that everything has been sent.
        (!part.is_empty()).then_some(part)
    }
}

/// Encodes a batch of changes as server-sent events in one buffer. Do not pass a snapshot (a batch
/// of all current rows): its last event reports the last contact with the leader, which this
/// function does not know.
fn encode_whole(batch: &Batch, values: Values) -> Vec<u8> {
    // `events::part` takes the time since the leader's last message, but uses it only for a
    // snapshot. This batch is not a snapshot, so a default value will do.
    let unused_contact = Contact::default();
    let mut encoded = Vec::new();
    let mut next = 0;
    while next < events::count(batch) {
        let (part, after_part) = events::part(batch, next, values, unused_contact);
        encoded.extend(part);
        next = after_part;
    }
    encoded
}

fn translate_addresses(batch: &mut Batch) {
    for change in &mut batch.changes {
        for row in change.before.iter_mut().chain(&mut change.after) {
            translate_row(row);
        }
    }
    if let Some((_, rows)) = &mut batch.snapshot {
        for row in rows {
            translate_row(row);
        }
    }
}
