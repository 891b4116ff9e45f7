//! The change feed, which sends a snapshot of the selected topics and then each change to them.
//! Consul does not have this API.
//!
//! Invariant: after an error, the feed either resumes after its last event or starts with a reset.

pub(crate) mod events;
pub(crate) mod parse;

use serde::de::DeserializeOwned;
use tribune_api::catalog::Node;
use tribune_api::feed::{Bookmark, Change, Reset};
use tribune_api::health::{CheckServiceNode, HealthCheck};
use tribune_api::kv::KvPair;

use self::events::EventReader;
use crate::call::Call;
use crate::{Client, Download, Error, watch};

const PATH: &str = "/v1/feed";

/// Reads the change feed, and reconnects when the connection is lost.
///
/// ```no_run
/// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
/// let mut feed = Feed::new(&client, ["service:web", "kv:web/"]);
/// loop {
///     match feed.next().await {
///         Ok(FeedEvent::Key(change)) => println!("{} is now {:?}", change.name, change.after),
///         Ok(other) => println!("{other:?}"),
///         Err(error) => eprintln!("{error}"), // the next call waits before it tries again
///     }
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Feed {
    client: Client,
    /// The HTTP request that opens the feed, without the position at which to resume.
    call: Call,
    events: EventReader<Download>,
}

/// One event of a [`Feed`].
///
/// ```
/// # use tribune_client::feed::FeedEvent;
/// fn is_snapshot_complete(event: &FeedEvent) -> bool {
///     matches!(event, FeedEvent::Ready(_))
/// }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FeedEvent {
    /// The reader must discard all rows that it has received. A new snapshot follows, and then
    /// [`FeedEvent::Ready`].
    Reset(Reset),
    /// The snapshot of the current data is complete. Later events are changes to that data.
    Ready(Bookmark),
    /// A progress report: nothing has changed, and all changes up to the given index have been
    /// delivered.
    Bookmark(Bookmark),
    Key(Box<Change<KvPair>>),
    Instance(Box<Change<CheckServiceNode>>),
    Node(Box<Change<Node>>),
    Check(Box<Change<HealthCheck>>),
}

impl Feed {
    /// Creates a feed for some topics. The topics are `service:NAME`, `services`, `nodes`,
    /// `kv:PREFIX`, `key:NAME`, `checks`, `checks:node:NAME` and `checks:service:NAME`.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut feed = Feed::new(&client, ["nodes"]);
    /// # Ok(()) }
    /// ```
    pub fn new(client: &Client, topics: impl IntoIterator<Item = impl AsRef<str>>) -> Feed {
        let mut call = Call::new("GET", PATH, "");
        for topic in topics {
            call = call.with("topic", topic.as_ref());
        }
        Feed {
            client: client.clone(),
            call,
            events: EventReader::default(),
        }
    }

    /// Adds a query parameter, such as `values` or `filter`, to the HTTP request that opens this
    /// stream of changes.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut feed = Feed::new(&client, ["kv:"]).option("values", "both");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn option(self, name: &'static str, value: impl std::fmt::Display) -> Feed {
        Feed {
            call: self.call.with(name, value),
            ..self
        }
    }

    /// Starts the feed at a position instead of with a snapshot. `id` is an earlier
    /// [`Feed::last_id`], an index, or `now`.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut feed = Feed::new(&client, ["checks"]).after("now");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn after(mut self, id: impl Into<String>) -> Feed {
        self.events.last_id = id.into();
        self
    }

    /// Returns the feed's current position, which `Feed::after` can resume from.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// std::fs::write("position", Feed::new(&client, ["nodes"]).last_id())?;
    /// # Ok(()) }
    /// ```
    pub fn last_id(&self) -> &str {
        &self.events.last_id
    }

    /// Waits for the next event. This is cancel safe: dropping the future does not lose an event.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let first = Feed::new(&client, ["nodes"]).next().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. The feed remains usable after an error: the next call backs off and then
    /// reconnects. Use [`Error::is_transient`] to decide whether retrying is worthwhile.
    pub async fn next(&mut self) -> Result<FeedEvent, Error> {
        loop {
            let (name, data) = self.next_json().await?;
            return match name.as_str() {
                "reset" => decode(&data).map(FeedEvent::Reset),
                "ready" => decode(&data).map(FeedEvent::Ready),
                "bookmark" => decode(&data).map(FeedEvent::Bookmark),
                "key" => decode(&data).map(FeedEvent::Key),
                "instance" => decode(&data).map(FeedEvent::Instance),
                "node" => decode(&data).map(FeedEvent::Node),
                "check" => decode(&data).map(FeedEvent::Check),
                // Unknown events are skipped, because a newer agent may send more kinds.
                _ => continue,
            };
        }
    }

    /// Waits for the next event like [`Feed::next`], but returns its name and its undecoded JSON.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let (name, json) = Feed::new(&client, ["nodes"]).next_json().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails for the same reasons as [`Feed::next`].
    pub async fn next_json(&mut self) -> Result<(String, String), Error> {
        let transport = &self.client.0;
        let call = &self.call;
        let open_after = |last_id: String| async move {
            Download::open(transport, &call.clone().with("from", last_id)).await
        };
        let backoff = |failures| watch::pause(failures, &transport.timeouts);
        let event = self.events.next(open_after, backoff).await?;
        Ok((event.name, event.data))
    }
}

fn decode<T: DeserializeOwned>(data: &str) -> Result<T, Error> {
    serde_json::from_slice(data.as_bytes()).map_err(|error| Error::Decode {
        path: PATH.to_owned(),
        cause: error.into(),
    })
}
