//! A request and its response as plain data, and the functions that decode a response.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::HeaderMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_api::json::{Layout, to_json};

use crate::config::Token;
use crate::error::Error;

/// The characters to escape in a path. Slashes are kept, because they separate a key's segments.
const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
/// The characters to escape in the value of a query parameter.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A request, without the settings that all requests of a client share.
#[derive(Clone, Debug)]
pub struct Call {
    pub(crate) method: &'static str,
    pub path: String,
    /// The query parameters as names and values. A parameter such as `?recurse` has no value.
    pub(crate) query: Vec<(&'static str, Option<String>)>,
    pub(crate) body: Bytes,
    pub(crate) token: Option<Token>,
    /// How long the agent may wait for a change before it answers.
    pub(crate) wait: Option<Duration>,
    /// The time allowed for the response on top of `wait`, or `None` to use the client's timeout.
    pub(crate) time_max: Option<Duration>,
}

impl Call {
    /// Creates a request for `route` followed by `name`, such as a key, a service name or an id.
    /// The name is percent-encoded.
    pub fn new(method: &'static str, route: &str, name: impl AsRef<[u8]>) -> Self {
        let path = format!("{route}{}", percent_encode(name.as_ref(), PATH));
        Call {
            method,
            path,
            query: Vec::new(),
            body: Bytes::new(),
            token: None,
            wait: None,
            time_max: None,
        }
    }

    /// Adds the query parameter `name=value`.
    pub fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.query.push((name, Some(value.to_string())));
        self
    }

    /// Adds a query parameter without a value, such as `?recurse`.
    pub fn with_bare(mut self, name: &'static str) -> Self {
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

    pub fn path_and_query(&self) -> String {
        let mut text = self.path.clone();
        for (name, value) in &self.query {
            // A path that the user supplied may already contain a query string.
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

/// A response whose body has not been decoded yet.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) path: String,
    pub(crate) body: Bytes,
    pub(crate) meta: Meta,
    pub(crate) headers: HeaderMap,
}

impl Reply {
    /// Returns the response if its status is 200, and otherwise the error that it reports.
    pub(crate) fn success(self) -> Result<Self, Error> {
        if self.status == 200 {
            return Ok(self);
        }
        Err(Error::refusal(self.status, &self.body))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| Error::Decode {
            path: self.path.clone(),
            cause: error.into(),
        })
    }
}

/// A function that turns a response into the result of a request.
pub(crate) type Decode<T> = fn(Reply) -> Result<T, Error>;

pub(crate) fn json<T: DeserializeOwned>(reply: Reply) -> Result<T, Error> {
    reply.success()?.json()
}

/// Decodes a JSON list. Consul may send `null` for an empty list.
pub(crate) fn list<T: DeserializeOwned>(reply: Reply) -> Result<Vec<T>, Error> {
    Ok(json::<Option<Vec<T>>>(reply)?.unwrap_or_default())
}

/// Decodes a JSON list from a route that responds with 404 when the list is empty.
pub(crate) fn list_or_missing<T: DeserializeOwned>(reply: Reply) -> Result<Vec<T>, Error> {
    if reply.status == 404 {
        Ok(Vec::new())
    } else {
        list(reply)
    }
}

/// Decodes the first element of a JSON list. Returns `None` for an empty list or a 404.
pub(crate) fn first<T: DeserializeOwned>(reply: Reply) -> Result<Option<T>, Error> {
    Ok(list_or_missing(reply)?.into_iter().next())
}

/// Decodes a JSON value. Returns `None` for a 404 or for `null`.
pub(crate) fn optional<T: DeserializeOwned>(reply: Reply) -> Result<Option<T>, Error> {
    if reply.status == 404 {
        Ok(None)
    } else {
        json(reply)
    }
}

/// Checks that the request has succeeded, and ignores the body.
pub(crate) fn nothing(reply: Reply) -> Result<(), Error> {
    reply.success().map(|_| ())
}

pub(crate) fn bytes(reply: Reply) -> Result<Bytes, Error> {
    Ok(reply.success()?.body)
}

/// The metadata that an agent reports in the headers of a response.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let index = client.kv().get("a").answer().await?.meta.index;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Meta {
    /// The index of the result, which you can pass to [`Read::after`](super::Read::after) to wait
    /// for a change. It is 0 only if the route does not report an index.
    pub index: u64,
    pub known_leader: bool,
    /// Milliseconds since the server's last contact with the leader.
    pub last_contact_ms: u64,
    /// True if the response omits results that the token is not allowed to read.
    pub filtered_by_acl: bool,
    /// If the request was for all datacenters (`*`), the ones whose results are missing.
    pub unanswered_datacenters: Vec<String>,
}
