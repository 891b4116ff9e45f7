//! The request builders. Set the options of a [`Read`] or a [`Write`], and then `.await` it. A read
//! can be repeated, and therefore watched, whereas a write is sent only once.

mod message;
pub(crate) mod obstacle;
pub(crate) mod transport;

use std::fmt::Display;
use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

pub use self::message::{Call, Meta};
pub(crate) use self::message::{
    Decode, Reply, bytes, first, json, list, list_or_missing, nothing, optional,
};
pub(crate) use self::transport::Transport;
use crate::config::Token;
use crate::error::Error;
use crate::watch::Watch;

/// The last argument of `Call::new` for a path to which no key, service name or id is appended.
pub(crate) const NO_NAME: &str = "";

/// How long a blocking query waits by default. The agent uses the same default.
///
/// Source: Consul 2.1 documentation, "Blocking queries".
pub const WAIT_DEFAULT: Duration = Duration::from_secs(300);

/// The result of a read, together with the metadata from its response headers.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let Answer { value, meta, .. } = client.kv().get("a").answer().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Answer<T> {
    pub value: T,
    pub meta: Meta,
}

/// A request that changes nothing.
///
/// Use `.await` to get the value, [`Read::answer`] to get its index as well, or [`Read::watch`] to
/// follow its changes.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let nodes = client.catalog().nodes().stale().near("_agent").await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a read does nothing until it is awaited"]
pub struct Read<T> {
    pub(crate) transport: Transport,
    pub(crate) call: Call,
    pub(crate) decode: Decode<T>,
}

impl<T> Read<T> {
    pub(crate) fn new(transport: &Transport, call: Call, decode: Decode<T>) -> Self {
        Read {
            transport: transport.clone(),
            call,
            decode,
        }
    }

    /// Adds a query parameter that has no method of its own. A parameter may be added repeatedly.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instances = client.health().passing("web").option("tag", "v2").await?;
    /// # Ok(()) }
    /// ```
    pub fn option(mut self, name: &'static str, value: impl Display) -> Self {
        self.call = self.call.with(name, value);
        self
    }

    /// Sets a query parameter that may appear only once, replacing any earlier value. With `None`,
    /// the parameter has only a name, as in `?stale`.
    fn set(mut self, name: &'static str, value: Option<String>) -> Self {
        self.call.query.retain(|(existing, _)| *existing != name);
        self.call.query.push((name, value));
        self
    }

    /// Lets any server answer without consulting the leader. This is faster, but the result may be
    /// out of date.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").stale().await?;
    /// # Ok(()) }
    /// ```
    pub fn stale(self) -> Self {
        self.set("stale", None)
    }

    /// Makes the leader confirm its leadership with a majority of the servers before it answers.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").consistent().await?;
    /// # Ok(()) }
    /// ```
    pub fn consistent(self) -> Self {
        self.set("consistent", None)
    }

    /// Reads from the named datacenter.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.catalog().nodes().datacenter("dc1").await?;
    /// # Ok(()) }
    /// ```
    pub fn datacenter(self, name: impl Into<String>) -> Self {
        self.set("dc", Some(name.into()))
    }

    /// Sorts the results by their round-trip time from `node`. The name `_agent` means the agent
    /// that receives the request.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nearest_first = client.health().passing("web").near("_agent").await?;
    /// # Ok(()) }
    /// ```
    pub fn near(self, node: impl Into<String>) -> Self {
        self.set("near", Some(node.into()))
    }

    /// Returns only the results that match an expression in Consul's filter language.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instances = client.health().passing("web").filter("Service.Port == 80").await?;
    /// # Ok(()) }
    /// ```
    pub fn filter(self, expression: impl Into<String>) -> Self {
        self.set("filter", Some(expression.into()))
    }

    /// Returns only nodes with this metadata. If you set several pairs, a node must match them all.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.catalog().nodes().node_meta("rack", 7).await?;
    /// # Ok(()) }
    /// ```
    pub fn node_meta(self, key: impl Display, value: impl Display) -> Self {
        self.option("node-meta", format!("{key}:{value}"))
    }

    /// Sends this read with `token` instead of the client's token.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").token(Token::new("secret")).await?;
    /// # Ok(()) }
    /// ```
    pub fn token(mut self, token: Token) -> Self {
        self.call.token = Some(token);
        self
    }

    /// Makes this read a blocking query, which waits until the result's index exceeds `index`. It
    /// waits for at most [`Read::wait`], or [`WAIT_DEFAULT`] by default. Index 0 does not block.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let index = client.kv().get("a").answer().await?.meta.index;
    /// let changed = client.kv().get("a").after(index).await?;
    /// # Ok(()) }
    /// ```
    pub fn after(mut self, index: u64) -> Self {
        self.call.wait.get_or_insert(WAIT_DEFAULT);
        self.set("index", Some(index.to_string()))
    }

    /// Sets how long a blocking query ([`Read::after`]) waits for a change. The agent adds up to a
    /// sixteenth as jitter, and limits the wait to ten minutes.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").after(42).wait(Duration::from_secs(30)).await?;
    /// # Ok(()) }
    /// ```
    pub fn wait(mut self, wait: Duration) -> Self {
        self.call.wait = Some(wait);
        self.set("wait", Some(format!("{}ms", wait.as_millis().max(1))))
    }

    /// Sets the time allowed for the response, on top of [`Read::wait`]. The default comes from the
    /// client's [`Timeouts`](crate::Timeouts).
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").timeout(Duration::from_secs(2)).await?;
    /// # Ok(()) }
    /// ```
    pub fn timeout(mut self, time_max: Duration) -> Self {
        self.call.time_max = Some(time_max);
        self
    }

    /// Sends the read, and returns its value together with its index and other metadata.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let index = client.kv().list("web/").answer().await?.meta.index;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn answer(self) -> Result<Answer<T>, Error> {
        let reply = self.transport.send(&self.call).await?;
        let meta = reply.meta.clone();
        Ok(Answer {
            value: (self.decode)(reply)?,
            meta,
        })
    }

    /// Creates a watch, which returns the current value and then each change.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut port = client.kv().get("web/port").watch();
    /// let now = port.next().await?.value;
    /// # Ok(()) }
    /// ```
    pub fn watch(self) -> Watch<T> {
        Watch::new(self)
    }
}

impl<T: 'static> IntoFuture for Read<T> {
    type Output = Result<T, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { (self.decode)(self.transport.send(&self.call).await?) })
    }
}

/// A request that may change something. `.await` sends it, once.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// client.kv().put("a", "1").await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Write<T>(
    // A write reuses the sending code of `Read`. The field is private to hide the methods that send
    // a request repeatedly, such as `watch`.
    Read<T>,
);

impl<T> Write<T> {
    pub(crate) fn new(transport: &Transport, call: Call, decode: Decode<T>) -> Self {
        Write(Read::new(transport, call, decode))
    }

    /// Adds a query parameter, such as `dc` to write to another datacenter.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("a", "1").option("dc", "dc1").await?;
    /// # Ok(()) }
    /// ```
    pub fn option(self, name: &'static str, value: impl Display) -> Self {
        Write(self.0.option(name, value))
    }

    /// Sends this write with `token` instead of the client's token.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("a", "1").token(Token::new("secret")).await?;
    /// # Ok(()) }
    /// ```
    pub fn token(self, token: Token) -> Self {
        Write(self.0.token(token))
    }

    /// Sets the time allowed for the response, like [`Read::timeout`]. A write that times out may
    /// still take effect.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tribune_client::*};
    /// # async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("a", "1").timeout(Duration::from_secs(2)).await?;
    /// # Ok(()) }
    /// ```
    pub fn timeout(self, time_max: Duration) -> Self {
        Write(self.0.timeout(time_max))
    }
}

impl<T: 'static> IntoFuture for Write<T> {
    type Output = Result<T, Error>;
    type IntoFuture = <Read<T> as IntoFuture>::IntoFuture;

    fn into_future(self) -> Self::IntoFuture {
        self.0.into_future()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_and_slashes_kept() {
        let call = Call::new("GET", "/v1/kv/", "a b/ü?#")
            .with("separator", "/&")
            .with_bare("keys");
        assert_eq!(
            call.path_and_query(),
            "/v1/kv/a%20b/%C3%BC%3F%23?separator=%2F%26&keys"
        );
    }

    #[test]
    fn a_key_need_not_be_text() {
        assert_eq!(
            Call::new("GET", "/v1/kv/", [0xff, 0x61]).path,
            "/v1/kv/%FFa"
        );
    }

    #[test]
    fn an_option_set_again_replaces_the_first() {
        let client = crate::Client::new(crate::Config::default()).unwrap();
        let read = client.kv().get("a").after(1).after(2);
        assert_eq!(read.call.path_and_query(), "/v1/kv/a?index=2");
    }
}
