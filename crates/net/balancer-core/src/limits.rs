//! The timeouts and limits of a proxy's connections. A balancer and a proxy of the mesh have the
//! same ones, under the same names.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

pub use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// A client's connection without a request ends after this time.
    pub idle_timeout: Duration,
    /// The same for one to an instance with HTTP/1.1.
    pub instance_idle_timeout: Duration,
    /// A peer is gone if its system acknowledges nothing for this time.
    pub dead_peer_timeout: Duration,
    /// How long a client may read nothing; zero for no limit.
    pub send_timeout: Duration,
    /// How long a client that has closed its side waits for the next part of its response.
    pub half_close_timeout: Duration,
    /// If an instance ignores `Expect` for this time, the proxy asks for the body itself.
    pub continue_timeout: Duration,
    /// For the TLS of a client, and for the start of HTTP/2 at an instance.
    pub handshake_timeout: Duration,
    /// How long a client may go on to send a request that has its response.
    pub discard_timeout: Duration,
    /// The connections of clients and the requests of HTTP/2, together.
    pub max_connections: u32,
    /// The requests on one connection with HTTP/2.
    pub max_streams: u32,
    /// The fields in a head of HTTP/1.1.
    pub max_headers: u32,
    /// The head of a request, and that of a response.
    pub max_header_bytes: u32,
    /// A longer body is not kept, so its request is not sent again.
    pub max_retry_bytes: u32,
    /// How far the sender of a stream of HTTP/2 may be ahead of its reader.
    pub stream_window_bytes: u32,
}

/// Why a limit cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    #[error("is not a setting")]
    Unknown,
    #[error("must be a duration with a unit, such as 30s, of at most a year")]
    Time,
    #[error("must be a duration greater than 0")]
    Zero,
    #[error("must be a number from {} to {}", .0.start(), .0.end())]
    Count(RangeInclusive<u32>),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a network, such as 10.0.0.0/8")]
pub struct InvalidNetwork(String);

type Field<T> = fn(&mut Limits) -> &mut T;

/// Each with whether it may be zero.
const TIMES: [(&str, Field<Duration>, bool); 8] = [
    ("idle_timeout", |limits| &mut limits.idle_timeout, false),
    (
        "instance_idle_timeout",
        |limits| &mut limits.instance_idle_timeout,
        true,
    ),
    (
        "dead_peer_timeout",
        |limits| &mut limits.dead_peer_timeout,
        false,
    ),
    ("send_timeout", |limits| &mut limits.send_timeout, true),
    (
        "half_close_timeout",
        |limits| &mut limits.half_close_timeout,
        true,
    ),
    (
        "continue_timeout",
        |limits| &mut limits.continue_timeout,
        true,
    ),
    (
        "handshake_timeout",
        |limits| &mut limits.handshake_timeout,
        false,
    ),
    (
        "discard_timeout",
        |limits| &mut limits.discard_timeout,
        true,
    ),
];

const COUNTS: [(&str, Field<u32>, RangeInclusive<u32>); 6] = [
    (
        "max_connections",
        |limits| &mut limits.max_connections,
        1..=10_000_000,
    ),
    ("max_streams", |limits| &mut limits.max_streams, 1..=16_384),
    ("max_headers", |limits| &mut limits.max_headers, 10..=10_000),
    (
        "max_header_bytes",
        |limits| &mut limits.max_header_bytes,
        8 << 10..=8 << 20,
    ),
    (
        "max_retry_bytes",
        |limits| &mut limits.max_retry_bytes,
        0..=64 << 20,
    ),
    (
        "stream_window_bytes",
        |limits| &mut limits.stream_window_bytes,
        65_535..=16 << 20,
    ),
];

/// Source: RFC 9113, section 6.9.1.
const WINDOW_BYTES_MAX: u32 = (1 << 31) - 1;
const TIME_MAX: Duration = Duration::from_secs(366 * 86_400);

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            // Clients close an idle connection after 30 to 120 s, and should be the first.
            idle_timeout: Duration::from_secs(125),
            // Many servers close one after 5 s. A request just then could be lost.
            instance_idle_timeout: Duration::from_secs(4),
            dead_peer_timeout: Duration::from_secs(60),
            send_timeout: Duration::ZERO,
            half_close_timeout: Duration::from_secs(30),
            continue_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(10),
            discard_timeout: Duration::from_secs(30),
            max_connections: 10_000,
            max_streams: 1024,
            max_headers: 100,
            max_header_bytes: 64 << 10,
            max_retry_bytes: 64 << 10,
            stream_window_bytes: 256 << 10,
        }
    }
}

impl Limits {
    pub fn time_names() -> impl Iterator<Item = &'static str> {
        TIMES.into_iter().map(|(name, ..)| name)
    }

    pub fn count_names() -> impl Iterator<Item = &'static str> {
        COUNTS.into_iter().map(|(name, ..)| name)
    }

    /// `time` is none if the setting's value is not a duration.
    ///
    /// # Errors
    /// If there is no such timeout, or it cannot have this value.
    pub fn set_time(&mut self, name: &str, time: Option<Duration>) -> Result<(), LimitError> {
        let found = TIMES.into_iter().find(|(known, ..)| *known == name);
        let (_, field, may_be_zero) = found.ok_or(LimitError::Unknown)?;
        let time = time
            .filter(|time| *time <= TIME_MAX)
            .ok_or(LimitError::Time)?;
        *field(self) = Some(time)
            .filter(|time| may_be_zero || !time.is_zero())
            .ok_or(LimitError::Zero)?;
        Ok(())
    }

    /// `count` is none if the setting's value is not a number.
    ///
    /// # Errors
    /// If there is no such limit, or it cannot have this value.
    pub fn set_count(&mut self, name: &str, count: Option<u64>) -> Result<(), LimitError> {
        let found = COUNTS.into_iter().find(|(known, ..)| *known == name);
        let (_, field, range) = found.ok_or(LimitError::Unknown)?;
        let count = count.and_then(|count| u32::try_from(count).ok());
        *field(self) = count
            .filter(|count| range.contains(count))
            .ok_or(LimitError::Count(range))?;
        Ok(())
    }

    pub fn is_default(&self) -> bool {
        *self == Limits::default()
    }

    /// The streams on one connection. Their windows must all fit into that of the connection.
    pub fn streams_max(&self) -> u32 {
        self.max_streams
            .min(WINDOW_BYTES_MAX / self.stream_window_bytes.max(1))
    }

    /// Says so if another value than the given one counts.
    pub fn warning(&self) -> Option<String> {
        let given = self.max_streams;
        let used = self.streams_max();
        (used < given).then(|| {
            format!("max_streams is {given}, but this stream_window_bytes allows only {used}")
        })
    }
}

/// Reads a network, or an address as the network that contains only it.
///
/// # Errors
/// If the text is neither.
pub fn parse_network(text: &str) -> Result<IpNet, InvalidNetwork> {
    let network = text
        .parse()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| InvalidNetwork(text.to_owned()))
}
