//! `/v1/feed`: the changes of some topics, as one stream of events.
//!
//! The connection asks for each part when it has sent the last one. So a slow reader holds one
//! batch and nothing else; if it falls behind the journal, it gets a reset.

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

/// Readers share the events of a batch with at most so many bytes of rows.
const SHARED_BYTES_MAX: usize = 16 << 10;
/// A longer batch counts as this long: the state has most of its rows anyway.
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
        Start::Now => Some(
            feed::read(&*api.cluster, FeedQuery::default(), read.clone())
                .await?
                .end,
        ),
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

/// One stream.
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

/// A group runs on the threads of its first reader. So that joins when its connection asks, and
/// not on the threads for long work.
enum Reader {
    New(FeedQuery, Caller, ReaderStart),
    Joined(FeedReader),
}

enum Sending {
    Whole(Bytes),
    Parts {
        batch: Box<Batch>,
        next: usize,
        _memory: Option<Reservation>,
    },
}

impl Feed {
    /// The next bytes; none if the agent stops.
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
            let all = |_: &_| {
                let mut all = Vec::new();
                let mut next = 0;
                while next < events::count(&shared) {
                    let part = events::part(&shared, next, values, Default::default());
                    all.extend(part.0);
                    next = part.1;
                }
                all.into()
            };
            self.sending = Some(Sending::Whole(
                shared.shared().encoded(values as usize, all),
            ));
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
            let changed = batch
                .changes
                .iter_mut()
                .flat_map(|it| [&mut it.before, &mut it.after]);
            let listed = batch.snapshot.iter_mut().flat_map(|(_, rows)| rows);
            changed.flatten().chain(listed).for_each(translate_row);
        }
        memory
            .iter_mut()
            .for_each(|memory| memory.server_is_done(bytes));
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
