//! The feed of Tribune: all rows of some topics once, and then each change. Consul has none.
//!
//! Invariant: after an error the feed goes on behind its last event, or with a reset.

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

/// Reads the feed, and connects again when it must.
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
    call: Call,
    events: EventReader<Download>,
}

/// One event of a [`Feed`].
///
/// ```
/// # use tribune_client::feed::FeedEvent;
/// fn is_whole(event: &FeedEvent) -> bool {
///     matches!(event, FeedEvent::Ready(_))
/// }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FeedEvent {
    /// Forget all rows. The present ones follow, and then [`FeedEvent::Ready`].
    Reset(Reset),
    Ready(Bookmark),
    /// Nothing has changed.
    Bookmark(Bookmark),
    Key(Box<Change<KvPair>>),
    Instance(Box<Change<CheckServiceNode>>),
    Node(Box<Change<Node>>),
    Check(Box<Change<HealthCheck>>),
}

impl Feed {
    /// Topics are `service:NAME`, `services`, `nodes`, `kv:PREFIX`, `key:NAME`, `checks`,
    /// `checks:node:NAME` and `checks:service:NAME`.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut feed = Feed::new(&client, ["nodes"]);
    /// # Ok(()) }
    /// ```
    pub fn new(client: &Client, topics: impl IntoIterator<Item = impl AsRef<str>>) -> Feed {
        let with = |call: Call, topic: _| call.with("topic", AsRef::<str>::as_ref(&topic));
        let call = topics.into_iter().fold(Call::new("GET", PATH, ""), with);
        Feed {
            client: client.clone(),
            call,
            events: EventReader::default(),
        }
    }

    /// Sets `values` or `filter`.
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

    /// Begins after an earlier [`Feed::last_id`], after an index, or `now`: without a snapshot.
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

    /// Where it has got to.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// std::fs::write("position", Feed::new(&client, ["nodes"]).last_id())?;
    /// # Ok(()) }
    /// ```
    pub fn last_id(&self) -> &str {
        &self.events.last_id
    }

    /// The next event. Dropping the future loses nothing.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let first = Feed::new(&client, ["nodes"]).next().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. The next call waits for a growing pause and tries again. A caller may stop at
    /// a final error: see [`Error::is_transient`].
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
                // A later agent may have more.
                _ => continue,
            };
        }
    }

    /// The same as the name of the event and its JSON.
    ///
    /// ```no_run
    /// # use tribune_client::{*, feed::*}; async fn run(client: Client) -> anyhow::Result<()> {
    /// let (name, json) = Feed::new(&client, ["nodes"]).next_json().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Feed::next`].
    pub async fn next_json(&mut self) -> Result<(String, String), Error> {
        let transport = &self.client.0;
        let call = &self.call;
        let open = |from: String| async move {
            Download::open(transport, &call.clone().with("from", from)).await
        };
        let pause = |failures| watch::pause(failures, &transport.timeouts);
        let event = self.events.next(open, pause).await?;
        Ok((event.name, event.data))
    }
}

fn decode<T: DeserializeOwned>(data: &str) -> Result<T, Error> {
    serde_json::from_slice(data.as_bytes()).map_err(|error| Error::Decode {
        path: PATH.to_owned(),
        cause: error.into(),
    })
}
