//! A request and its response as plain data, and the functions that decode a response.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tribune_api::json::{Layout, to_json};

use crate::config::Token;
use crate::error::Error;

/// Escapes a path. A slash stays, since keys are made of segments.
const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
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
    pub fn new(method: &'static str, route: &str, name: impl AsRef<[u8]>) -> Self {
        let path = format!("{route}{}", percent_encode(name.as_ref(), PATH));
        let query = Vec::new();
        let body = Bytes::new();
        let token = None;
        Call {
            method,
            path,
            query,
            body,
            token,
            wait: None,
            time_max: None,
        }
    }

    pub fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.query.push((name, Some(value.to_string())));
        self
    }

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
        serde_json::from_slice(&self.body).map_err(|error| Error::Decode {
            path: self.path.clone(),
            cause: error.into(),
        })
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
    if reply.status == 404 {
        Ok(Vec::new())
    } else {
        list(reply)
    }
}

/// The only element of a list; none for an empty one or a 404.
pub(crate) fn first<T: DeserializeOwned>(reply: Reply) -> Result<Option<T>, Error> {
    Ok(list_or_missing(reply)?.into_iter().next())
}

/// A value, or none for a 404 or `null`.
pub(crate) fn optional<T: DeserializeOwned>(reply: Reply) -> Result<Option<T>, Error> {
    if reply.status == 404 {
        Ok(None)
    } else {
        json(reply)
    }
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
    /// For [`Read::after`](super::Read::after). It is 0 only if the route has no index.
    pub index: u64,
    pub known_leader: bool,
    /// Milliseconds since the server's last contact with the leader.
    pub last_contact_ms: u64,
    /// The answer lacks rows that the token may not read.
    pub filtered_by_acl: bool,
    /// For the datacenter `*`: those that are missing from the answer.
    pub unanswered_datacenters: Vec<String>,
}
