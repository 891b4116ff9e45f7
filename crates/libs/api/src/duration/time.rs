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

/// A point in time in JSON. `None` stands for Go's zero time, which means "not set".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoTime(pub Option<Timestamp>);

impl GoTime {
    pub fn from_unix_ms(unix_ms: u64) -> Self {
        GoTime(Timestamp::from_millisecond(unix_ms.cast_signed()).ok())
    }

    /// Returns the milliseconds since 1970, or 0 for an earlier time. Go's zero time yields `None`.
    pub fn unix_ms(self) -> Option<u64> {
        self.0
            .map(|time| time.as_millisecond().max(0).cast_unsigned())
    }

    /// Converts from seconds since 1970. A value that is out of range becomes Go's zero time.
    pub fn from_unix_secs(unix_secs: i64) -> Self {
        GoTime(Timestamp::from_second(unix_secs).ok())
    }

    /// Decodes Go's binary format for times: a version, seconds since the year 1, nanoseconds, and
    /// the time zone, which has one more byte in version 2. Returns `None` for any other input.
    pub fn from_binary(bytes: &[u8]) -> Option<Self> {
        let rest = match bytes {
            [1, rest @ ..] if bytes.len() == 15 => rest,
            [2, rest @ ..] if bytes.len() == 16 => rest,
            _ => return None,
        };
        let (seconds, rest) = rest.split_first_chunk()?;
        let seconds = i64::from_be_bytes(*seconds);
        let nanos = i32::from_be_bytes(*rest.first_chunk()?);
        if seconds == 0 {
            return Some(GoTime(None));
        }
        let unix_secs = seconds.checked_sub(SECONDS_BEFORE_1970)?;
        let time = Timestamp::new(unix_secs, nanos).ok()?;
        Some(GoTime(Some(time)))
    }

    /// Encodes the time in version 1 of Go's binary format, with UTC as its zone.
    pub fn to_binary(self) -> Vec<u8> {
        const VERSION: [u8; 1] = [1];
        const UTC: [u8; 2] = [0xff, 0xff];
        let (seconds, nanos) = match self.0 {
            None => (0, 0),
            Some(time) => {
                let seconds = time.as_second() + SECONDS_BEFORE_1970;
                let nanos = time.subsec_nanosecond();
                // jiff has negative nanoseconds before 1970, but Go's are never negative.
                if nanos < 0 {
                    (seconds - 1, nanos + 1_000_000_000)
                } else {
                    (seconds, nanos)
                }
            }
        };
        [
            &VERSION[..],
            &seconds.to_be_bytes(),
            &nanos.to_be_bytes(),
            &UTC,
        ]
        .concat()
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
