//! Requests before they are sent. Set the options of a [`Read`] or a [`Write`], then `.await` it. A
//! read can be repeated, and therefore watched. A write is sent once.

use std::fmt::Display;
use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_api::json::{Layout, to_json};

use crate::client::Client;
use crate::config::Token;
use crate::error::Error;
use crate::watch::Watch;

/// Escapes a path. A slash stays, since keys are made of segments.
const PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A request, without the settings that all requests of a client share.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) method: &'static str,
    pub(crate) path: String,
    pub(crate) query: Vec<(&'static str, Option<String>)>,
    pub(crate) body: Bytes,
    pub(crate) token: Option<Token>,
    /// How long the agent may wait for a change before it answers.
    pub(crate) wait: Option<Duration>,
    /// How long to wait for an answer beyond that, if not as long as the client does.
    pub(crate) time_max: Option<Duration>,
}

impl Call {
    /// `name` follows `route`: a key, a service, an id. This escapes it.
    pub(crate) fn new(method: &'static str, route: &str, name: impl AsRef<[u8]>) -> Self {
        let path = format!("{route}{}", percent_encode(name.as_ref(), PATH));
        let (query, body, token) = (Vec::new(), Bytes::new(), None);
        Call { method, path, query, body, token, wait: None, time_max: None }
    }

    pub(crate) fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.query.push((name, Some(value.to_string())));
        self
    }

    pub(crate) fn with_bare(mut self, name: &'static str) -> Self {
        self.query.push((name, None));
        self
    }

    pub(crate) fn with_body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    pub(crate) fn with_json(self, body: &impl Serialize) -> Self {
        self.with_body(to_json(body, Layout::Compact))
    }

    pub(crate) fn path_and_query(&self) -> String {
        let mut text = self.path.clone();
        for (name, value) in &self.query {
            // The path of a caller may have a query already.
            text.push(if text.contains('?') { '&' } else { '?' });
            text.push_str(name);
            if let Some(value) = value {
                text.push('=');
                text.extend(percent_encode(value.as_bytes(), QUERY));
            }
        }
        text
    }
}

/// An answer before it is decoded.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) path: String,
    pub(crate) body: Bytes,
    pub(crate) meta: Meta,
}

impl Reply {
    pub(crate) fn success(self) -> Result<Self, Error> {
        if self.status == 200 {
            return Ok(self);
        }
        Err(Error::refusal(self.status, &self.body))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body)
            .map_err(|error| Error::Decode { path: self.path.clone(), cause: error.into() })
    }
}

/// Decodes an answer.
pub(crate) type Decode<T> = fn(Reply) -> Result<T, Error>;

pub(crate) fn json<T: DeserializeOwned>(reply: Reply) -> Result<T, Error> {
    reply.success()?.json()
}

/// A list, for which Consul also writes `null`.
pub(crate) fn list<T: DeserializeOwned>(reply: Reply) -> Result<Vec<T>, Error> {
    Ok(json::<Option<Vec<T>>>(reply)?.unwrap_or_default())
}

/// A list that answers 404 when it is empty.
pub(crate) fn list_or_missing<T: DeserializeOwned>(reply: Reply) -> Result<Vec<T>, Error> {
    if reply.status == 404 { Ok(Vec::new()) } else { list(reply) }
}

/// The only element of a list; none for an empty one or a 404.
pub(crate) fn first<T: DeserializeOwned>(reply: Reply) -> Result<Option<T>, Error> {
    Ok(list_or_missing(reply)?.into_iter().next())
}

/// A value, or none for a 404 or `null`.
pub(crate) fn optional<T: DeserializeOwned>(reply: Reply) -> Result<Option<T>, Error> {
    if reply.status == 404 { Ok(None) } else { json(reply) }
}

pub(crate) fn nothing(reply: Reply) -> Result<(), Error> {
    reply.success().map(|_| ())
}

pub(crate) fn bytes(reply: Reply) -> Result<Bytes, Error> {
    Ok(reply.success()?.body)
}

/// The headers of an answer.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let index = client.kv().get("a").answer().await?.meta.index;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Meta {
    /// For [`Read::after`]. It is at least 1, and 0 only if the route has no index.
    pub index: u64,
    pub known_leader: bool,
    /// Milliseconds since the server's last contact with the leader.
    pub last_contact_ms: u64,
    /// The answer lacks rows that the token may not read.
    pub filtered_by_acl: bool,
}

/// A value and the headers of its answer.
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
/// `.await` gives the value, [`Read::answer`] its index too, and [`Read::watch`] each later value.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let nodes = client.catalog().nodes().stale().near("_agent").await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a read does nothing until it is awaited"]
pub struct Read<T> {
    pub(crate) client: Client,
    pub(crate) call: Call,
    pub(crate) decode: Decode<T>,
}

impl<T> Read<T> {
    pub(crate) fn new(client: &Client, call: Call, decode: Decode<T>) -> Self {
        Read { client: client.clone(), call, decode }
    }

    /// Any option of the route that has no method of its own. It may be given more than once.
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

    /// Sets an option that a request has once: a later value replaces an earlier one.
    fn set(mut self, name: &'static str, value: Option<String>) -> Self {
        self.call.query.retain(|(known, _)| *known != name);
        self.call.query.push((name, value));
        self
    }

    /// Any server may answer, without asking the leader: faster, perhaps old.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").stale().await?;
    /// # Ok(()) }
    /// ```
    pub fn stale(self) -> Self {
        self.set("stale", None)
    }

    /// The leader confirms with a majority that it still leads before it answers.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").consistent().await?;
    /// # Ok(()) }
    /// ```
    pub fn consistent(self) -> Self {
        self.set("consistent", None)
    }

    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.catalog().nodes().datacenter("dc1").await?;
    /// # Ok(()) }
    /// ```
    pub fn datacenter(self, name: impl Into<String>) -> Self {
        self.set("dc", Some(name.into()))
    }

    /// Sorts by the round-trip time from this node; `_agent` is the agent that answers.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nearest_first = client.health().passing("web").near("_agent").await?;
    /// # Ok(()) }
    /// ```
    pub fn near(self, node: impl Into<String>) -> Self {
        self.set("near", Some(node.into()))
    }

    /// Keeps rows for which an expression of Consul's filter language is true.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instances = client.health().passing("web").filter("Service.Port == 80").await?;
    /// # Ok(()) }
    /// ```
    pub fn filter(self, expression: impl Into<String>) -> Self {
        self.set("filter", Some(expression.into()))
    }

    /// Keeps nodes with this metadata; several must all match.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let nodes = client.catalog().nodes().node_meta("rack", 7).await?;
    /// # Ok(()) }
    /// ```
    pub fn node_meta(self, key: impl Display, value: impl Display) -> Self {
        self.option("node-meta", format!("{key}:{value}"))
    }

    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let pair = client.kv().get("a").token(Token::new("secret")).await?;
    /// # Ok(()) }
    /// ```
    pub fn token(mut self, token: Token) -> Self {
        self.call.token = Some(token);
        self
    }

    /// Waits until the result's index is past this one, at most [`WAIT_DEFAULT`] or
    /// [`Read::wait`]. Zero does not wait.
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

    /// How long [`Read::after`] waits. The agent adds up to a sixteenth and caps it at ten minutes.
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

    /// How long to wait for the answer, besides [`Read::wait`]; usually as long as the client does,
    /// see [`Timeouts`](crate::Timeouts).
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

    /// The value and its index.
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
        let reply = self.client.send(&self.call).await?;
        let meta = reply.meta.clone();
        Ok(Answer { value: (self.decode)(reply)?, meta })
    }

    /// The value now and each time it changes.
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
        Box::pin(async move { (self.decode)(self.client.send(&self.call).await?) })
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
pub struct Write<T>(Read<T>);

impl<T> Write<T> {
    pub(crate) fn new(client: &Client, call: Call, decode: Decode<T>) -> Self {
        Write(Read::new(client, call, decode))
    }

    /// Any option of the route, such as `dc` for another datacenter.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("a", "1").option("dc", "dc1").await?;
    /// # Ok(()) }
    /// ```
    pub fn option(self, name: &'static str, value: impl Display) -> Self {
        Write(self.0.option(name, value))
    }

    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.kv().put("a", "1").token(Token::new("secret")).await?;
    /// # Ok(()) }
    /// ```
    pub fn token(self, token: Token) -> Self {
        Write(self.0.token(token))
    }

    /// How long to wait for the answer; see [`Read::timeout`]. After that, the write may still take
    /// effect.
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

/// How long a blocking read waits by default, as the agent does.
///
/// Source: Consul 2.1 documentation, "Blocking queries".
pub const WAIT_DEFAULT: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_and_slashes_kept() {
        let call = Call::new("GET", "/v1/kv/", "a b/ü?#").with("separator", "/&").with_bare("keys");
        assert_eq!(call.path_and_query(), "/v1/kv/a%20b/%C3%BC%3F%23?separator=%2F%26&keys");
    }

    #[test]
    fn a_key_need_not_be_text() {
        assert_eq!(Call::new("GET", "/v1/kv/", [0xff, 0x61]).path, "/v1/kv/%FFa");
    }

    #[test]
    fn an_option_set_again_replaces_the_first() {
        let client = Client::new(crate::Config::default()).unwrap();
        let read = client.kv().get("a").after(1).after(2);
        assert_eq!(read.call.path_and_query(), "/v1/kv/a?index=2");
    }
}
