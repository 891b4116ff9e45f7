//! Points in time in JSON: RFC 3339 with nanoseconds, and Go's zero time for "never".
//! Invariant: `parse(format(t)) == t`.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Go's text for a time that is not set.
pub const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Go counts seconds from the year 1.
const SECONDS_BEFORE_1970: i64 = 62_135_596_800;

/// A time in JSON; `None` is the zero time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoTime(pub Option<Timestamp>);

impl GoTime {
    pub fn from_unix_ms(unix_ms: u64) -> Self {
        GoTime(Timestamp::from_millisecond(unix_ms.cast_signed()).ok())
    }

    /// Milliseconds since 1970, and 0 for an earlier time; none for Go's zero time.
    pub fn unix_ms(self) -> Option<u64> {
        self.0
            .map(|time| time.as_millisecond().max(0).cast_unsigned())
    }

    /// From seconds since 1970; a value out of range becomes the zero time.
    pub fn from_unix_secs(unix_secs: i64) -> Self {
        GoTime(Timestamp::from_second(unix_secs).ok())
    }

    /// Reads Go's binary form: a version, seconds since the year 1, nanoseconds, and the zone, for
    /// which version 2 has one more byte. None for other bytes.
    pub fn from_binary(bytes: &[u8]) -> Option<Self> {
        let (([1, rest @ ..], 15) | ([2, rest @ ..], 16)) = (bytes, bytes.len()) else {
            return None;
        };
        let (seconds, rest) = rest.split_first_chunk()?;
        let seconds = i64::from_be_bytes(*seconds);
        let nanos = *rest.first_chunk()?;
        if seconds == 0 {
            return Some(GoTime(None));
        }
        let unix_secs = seconds.checked_sub(SECONDS_BEFORE_1970)?;
        Timestamp::new(unix_secs, i32::from_be_bytes(nanos))
            .ok()
            .map(|time| GoTime(Some(time)))
    }

    /// Go's binary form, in UTC.
    pub fn to_binary(self) -> Vec<u8> {
        const UTC: [u8; 2] = [0xff, 0xff];
        let (seconds, nanos) = match self
            .0
            .map(|time| (time.as_second(), time.subsec_nanosecond()))
        {
            None => (0, 0),
            Some((unix_secs, nanos @ 0..)) => (unix_secs + SECONDS_BEFORE_1970, nanos),
            Some((unix_secs, nanos)) => {
                (unix_secs + SECONDS_BEFORE_1970 - 1, nanos + 1_000_000_000)
            }
        };
        [&[1], &seconds.to_be_bytes()[..], &nanos.to_be_bytes(), &UTC].concat()
    }
}

impl fmt::Display for GoTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(time) => time.fmt(out),
            None => out.write_str(ZERO_TIME),
        }
    }
}

impl FromStr for GoTime {
    type Err = jiff::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == ZERO_TIME {
            return Ok(GoTime(None));
        }
        text.parse().map(|time| GoTime(Some(time)))
    }
}

impl Serialize for GoTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for GoTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.is_empty() {
            return Ok(GoTime(None));
        }
        text.parse().map_err(de::Error::custom)
    }
}
