//! The JSON types of sessions.
//! Invariant: fields stand in the order Consul prints them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::duration::GoDuration;
use crate::duration::json::{JsonDuration, as_nanos};

/// A session. Its lock delay is serialised as a number of nanoseconds.
///
/// Source: Consul's behaviour, as recorded in transcripts/session/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Session {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub node: String,
    #[serde(serialize_with = "as_nanos")]
    pub lock_delay: GoDuration,
    pub behavior: String,
    #[serde(rename = "TTL")]
    pub ttl: String,
    pub node_checks: Option<Vec<String>>,
    pub service_checks: Option<Vec<ServiceCheck>>,
    /// The older way to list a session's checks. Omitted if the client did not send it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<String>,
    pub create_index: u64,
    pub modify_index: u64,
}

/// A check of a service that a session depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceCheck {
    #[serde(rename = "ID")]
    pub id: String,
    pub namespace: String,
}

/// The body of `PUT /v1/session/create`. Unknown fields are ignored.
///
/// The lists of checks are `Option`s because omitting a list differs from sending an empty one. By
/// default a session depends on the check `serfHealth`, and an empty `Checks` or `NodeChecks` turns
/// that off.
///
/// Source: Consul's behaviour, as recorded in transcripts/session/basic.txt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SessionCreate {
    /// The node of the session. An empty name means the agent's own node, and is omitted because
    /// Consul would refuse it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lock_delay: Option<LockDelay>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checks: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_checks: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_checks: Option<Vec<ServiceCheck>>,
    pub behavior: String,
    #[serde(rename = "TTL")]
    pub ttl: String,
}

impl SessionCreate {
    /// Describes a session that expires unless it is renewed within `ttl`.
    pub fn with_ttl(ttl: Duration) -> Self {
        SessionCreate {
            ttl: GoDuration::from(ttl).to_string(),
            ..SessionCreate::default()
        }
    }
}

/// The lock delay in a request to create a session. Clients send a duration string or a number. A
/// number below 1000 means seconds, and any other number means nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockDelay(pub GoDuration);

impl From<Duration> for LockDelay {
    fn from(delay: Duration) -> Self {
        LockDelay(delay.into())
    }
}

/// A numeric lock delay below this value is in seconds. Any other is in nanoseconds.
///
/// Source: Consul's behaviour, as recorded in transcripts/session/basic.txt, `"LockDelay":15` is 15
/// s.
const LOCK_DELAY_SECONDS_BELOW: i64 = 1000;

impl<'de> Deserialize<'de> for LockDelay {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let delay = match JsonDuration::deserialize(deserializer)? {
            JsonDuration::Number(GoDuration(seconds)) if seconds < LOCK_DELAY_SECONDS_BELOW => {
                GoDuration(seconds.saturating_mul(GoDuration::SECOND.0))
            }
            JsonDuration::Number(span) | JsonDuration::Text(span) => span,
        };
        Ok(LockDelay(delay))
    }
}

impl Serialize for LockDelay {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// The answer to `PUT /v1/session/create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionCreated {
    #[serde(rename = "ID")]
    pub id: String,
}
