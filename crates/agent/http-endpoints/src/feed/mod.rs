//! `/v1/feed`: the changes of some topics, as one stream of events.
//!
//! The connection asks for the next part only after it has sent the previous one, so a slow reader
//! holds just one batch in memory. If it falls behind the server's journal, it gets a reset event.

mod events;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CACHE_CONTROL, HeaderName, HeaderValue};
use tokio::time::{Instant, sleep_until};
use tribune_cluster::feed::{BOOKMARK_INTERVAL, FeedReader, ReaderStart};
use tribune_cluster::shared_answer::Rows;
use tribune_cluster::{Read, feed};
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

/// A batch of changes up to this size is encoded once, and all clients that stream it share the
/// bytes. A larger batch is encoded for each client, one part at a time.
const SHARED_BYTES_MAX: usize = 16 << 10;
/// The most that one batch of changes reserves from the memory budget for responses. A larger batch
/// needs little memory of its own, because it mostly points to rows that the replicated state holds
/// anyway.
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
            let latest = feed::read(&*api.cluster, FeedQuery::default(), read.clone()).await?;
            Some(latest.end)
        }
        Start::After(position) => Some(position),
    };
    let listen = |topic: &FeedTopic| {
        let (FeedTopic::Key(key) | FeedTopic::Prefix(key)) = topic else {
            return None;
        };
        let address = call.transfer.client;
        let recurse = matches!(topic, FeedTopic::Prefix(_));
        api.reports.listen(ListenerKey {
            key: key.clone(),
            address,
            recurse,
            feed: true,
        })
    };
    let query = FeedQuery {
        topics,
        after,
        is_for_view: false,
    };
    let first = feed::read(&*api.cluster, query.clone(), read).await?;
    let mut feed = Box::new(Feed {
        _listening: query.topics.iter().filter_map(listen).collect(),
        api,
        transfer: call.transfer,
        values,
        filters,
        reader: Reader::New(query, call.caller, ReaderStart::after(&first)),
        sending: None,
        bookmark_at: Instant::now(),
    });
    feed.begin(first).await?;
    let parts = stream::unfold(Some(feed), |feed| async move {
        let mut feed = feed?;
        match feed.next().await {
            Ok(part) => Some((part?, Some(feed))),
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
    bookmark_at: Instant,
    _listening: Vec<Listening>,
}

/// The subscription from which a stream gets its changes.
///
/// Streams that follow the same data share one background task, which runs on the runtime of the
/// first subscriber. The handler runs on the separate runtime for slow work, which the task should
/// not use. A stream therefore stays `New` until its connection first asks for data.
enum Reader {
    New(FeedQuery, Caller, ReaderStart),
    Joined(FeedReader),
}

/// The batch that is being sent: either already encoded, or encoded one part at a time.
enum Sending {
    Whole(Bytes),
    Parts {
        batch: Box<Batch>,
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
                self.bookmark_at = Instant::now() + BOOKMARK_INTERVAL;
                return Ok(Some(
                    events::bookmark(reader.position(), self.api.cluster.contact()).into(),
                ));
            };
            Box::pin(self.begin(batch)).await?;
        }
    }

    async fn begin(&mut self, shared: Rows<Batch>) -> Result<(), HttpError> {
        let bytes = shared.rows().map(Row::bytes).sum::<usize>();
        let values = self.values;
        let translates = self.api.translates_addresses();
        let is_short = bytes <= SHARED_BYTES_MAX;
        if self.filters.is_none() && shared.snapshot.is_none() && is_short && !translates {
            let bytes = shared.shared().encoded(values as usize, |_: &_| {
                encode_whole(&shared, values).into()
            });
            self.sending = Some(Sending::Whole(bytes));
            return Ok(());
        }

        let bytes = bytes.min(COUNTED_BYTES_MAX);
        let mut memory = self
            .api
            .budgets
            .reserve_answer(&self.transfer, bytes)
            .await?;
        let mut batch = match self.filters.clone() {
            None => Batch::clone(&shared),
            Some(filters) => {
                let work = async move { events::filtered(&shared, &filters) };
                self.api.long_work.run(work).await??
            }
        };
        if translates {
            translate_addresses(&mut batch);
        }
        if let Some(memory) = &mut memory {
            memory.server_is_done(bytes);
        }
        self.sending = Some(Sending::Parts {
            batch: Box::new(batch),
            next: 0,
            _memory: memory,
        });
        Ok(())
    }

    fn next_part(&mut self) -> Option<Bytes> {
        let part = match self.sending.take()? {
            Sending::Whole(bytes) => bytes,
            Sending::Parts {
                batch,
                next,
                _memory,
            } => {
                let (part, next) =
                    events::part(&batch, next, self.values, self.api.cluster.contact());
                if next < events::count(&batch) {
                    self.sending = Some(Sending::Parts {
                        batch,
                        next,
                        _memory,
                    });
                }
                part.into()
            }
        };
        (!part.is_empty()).then_some(part)
    }
}

/// Encodes all events of a batch that contains no snapshot.
fn encode_whole(batch: &Batch, values: Values) -> Vec<u8> {
    let mut encoded = Vec::new();
    let mut next = 0;
    while next < events::count(batch) {
        let (part, after_part) = events::part(batch, next, values, Default::default());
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
