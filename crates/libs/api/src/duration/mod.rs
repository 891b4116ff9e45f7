//! Go durations: the text form (`1h30m`, `500ms`) of the HTTP API, the configuration and the
//! command line.
//! Invariant: `parse(format(d)) == d` for every value, and errors have the texts of Go's `time`
//! package, since clients match them.

pub mod json;
pub mod time;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

// The lengths of the units, in nanoseconds.
const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000 * MICROSECOND;
const SECOND: u64 = 1_000 * MILLISECOND;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

/// The largest magnitude of a duration in nanoseconds, which is the magnitude of `i64::MIN`.
const MAGNITUDE_MAX: u64 = 1 << 63;

/// A signed span of nanoseconds, as Go's `time.Duration`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GoDuration(pub i64);

impl GoDuration {
    pub const ZERO: GoDuration = GoDuration(0);
    pub const SECOND: GoDuration = GoDuration(1_000_000_000);

    pub const fn from_secs(secs: u32) -> Self {
        // 2^32 seconds are less than 2^63 nanoseconds, so the product cannot overflow. The cast is
        // needed because `From` is not const.
        GoDuration((secs as i64) * Self::SECOND.0)
    }

    /// Converts to a `std` duration. A negative duration becomes zero.
    pub fn to_std(self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0).unwrap_or(0))
    }
}

impl FromStr for GoDuration {
    type Err = ParseDurationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).map(GoDuration)
    }
}

impl fmt::Display for GoDuration {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&format(self.0))
    }
}

/// A duration of more than 292 years becomes the longest that fits.
impl From<Duration> for GoDuration {
    fn from(span: Duration) -> Self {
        GoDuration(i64::try_from(span.as_nanos()).unwrap_or(i64::MAX))
    }
}

/// Why a string is not a duration. The texts are Go's.
///
/// Source: Consul's behaviour, as recorded in transcripts/session/basic.txt,
/// transcripts/config/validate.txt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("time: {0}")]
pub struct ParseDurationError(String);

/// Parses a duration such as `1h30m`, `-1.5s` or `0` into nanoseconds.
///
/// # Errors
/// If the text has another form, a unit is missing or unknown, or the value does not fit 64 bits.
pub fn parse(text: &str) -> Result<i64, ParseDurationError> {
    let invalid = || invalid_duration(text);
    let (is_negative, unsigned) = match text.strip_prefix('-') {
        Some(unsigned) => (true, unsigned),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if unsigned == "0" {
        return Ok(0);
    }
    if unsigned.is_empty() {
        return Err(invalid());
    }
    let mut total: u64 = 0;
    let mut rest = unsigned;
    while !rest.is_empty() {
        let (nanos, after) = parse_term(rest, text)?;
        total = total
            .checked_add(nanos)
            .filter(|sum| *sum <= MAGNITUDE_MAX)
            .ok_or_else(invalid)?;
        rest = after;
    }
    if is_negative {
        // Subtract from zero instead of negating, because `total` may be 2^63, which fits an `i64`
        // only as a negative value.
        return Ok(0i64.wrapping_sub_unsigned(total));
    }
    i64::try_from(total).map_err(|_| invalid())
}

/// Formats nanoseconds as Go's `Duration.String` does: `1h0m0s`, `1m30s`, `1.5s`, `500ms`, `0s`.
pub fn format(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let magnitude = nanos.unsigned_abs();
    let body = match magnitude {
        0 => "0s".to_owned(),
        1..MICROSECOND => format!("{magnitude}ns"),
        MICROSECOND..MILLISECOND => format!("{}µs", decimal(magnitude, MICROSECOND)),
        MILLISECOND..SECOND => format!("{}ms", decimal(magnitude, MILLISECOND)),
        _ => {
            let seconds = decimal(magnitude % MINUTE, SECOND);
            let minutes = magnitude / MINUTE % 60;
            let hours = magnitude / HOUR;
            if hours > 0 {
                format!("{hours}h{minutes}m{seconds}s")
            } else if minutes > 0 {
                format!("{minutes}m{seconds}s")
            } else {
                format!("{seconds}s")
            }
        }
    };
    format!("{sign}{body}")
}

/// Parses one term, such as `1.5h`, at the start of `term`. Returns its nanoseconds and the
/// remaining input. Errors quote `text`, which is the whole duration.
fn parse_term<'a>(term: &'a str, text: &str) -> Result<(u64, &'a str), ParseDurationError> {
    let invalid = || invalid_duration(text);
    let (whole_digits, after_whole) = split_while(term, |byte| byte.is_ascii_digit());
    let whole = match whole_digits {
        "" => 0,
        digits => digits
            .parse()
            .ok()
            .filter(|n| *n <= MAGNITUDE_MAX)
            .ok_or_else(invalid)?,
    };
    let (fraction_digits, after_fraction) = match after_whole.strip_prefix('.') {
        Some(after_point) => split_while(after_point, |byte| byte.is_ascii_digit()),
        None => ("", after_whole),
    };
    if whole_digits.is_empty() && fraction_digits.is_empty() {
        return Err(invalid());
    }

    let (unit, rest) = split_while(after_fraction, |byte| {
        byte != b'.' && !byte.is_ascii_digit()
    });
    if unit.is_empty() {
        return Err(ParseDurationError(format!(
            "missing unit in duration {}",
            go_quote(text)
        )));
    }
    let unit_nanos = nanos_per_unit(unit).ok_or_else(|| {
        let unit = go_quote(unit);
        let text = go_quote(text);
        ParseDurationError(format!("unknown unit {unit} in duration {text}"))
    })?;
    let nanos = whole
        .checked_mul(unit_nanos)
        .and_then(|nanos| nanos.checked_add(fraction_nanos(fraction_digits, unit_nanos)))
        .filter(|nanos| *nanos <= MAGNITUDE_MAX)
        .ok_or_else(invalid)?;
    Ok((nanos, rest))
}

fn invalid_duration(text: &str) -> ParseDurationError {
    ParseDurationError(format!("invalid duration {}", go_quote(text)))
}

/// Splits `text` before the first byte that is not `wanted`.
fn split_while(text: &str, wanted: impl Fn(u8) -> bool) -> (&str, &str) {
    let end = text
        .bytes()
        .position(|byte| !wanted(byte))
        .unwrap_or(text.len());
    text.split_at(end)
}

/// Converts the digits after a decimal point to nanoseconds. Like Go, this computes in floating
/// point, because clients see the rounding: `0.3333333333333333333h` is exactly twenty minutes.
fn fraction_nanos(digits: &str, unit_nanos: u64) -> u64 {
    let mut numerator: u64 = 0;
    let mut scale: f64 = 1.0;
    for digit in digits.bytes() {
        if numerator > MAGNITUDE_MAX / 10 {
            // Further digits would not fit into 63 bits, so they are ignored.
            break;
        }
        numerator = numerator * 10 + u64::from(digit - b'0');
        scale *= 10.0;
    }
    let nanos = numerator as f64 * (unit_nanos as f64 / scale);
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a fraction below one of at most an hour: between 0 and 3.6e12"
    )]
    let truncated = nanos as u64;
    truncated
}

fn nanos_per_unit(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        // Microseconds are written with an ASCII `u`, the micro sign, or the Greek letter mu.
        "us" | "\u{b5}s" | "\u{3bc}s" => MICROSECOND,
        "ms" => MILLISECOND,
        "s" => SECOND,
        "m" => MINUTE,
        "h" => HOUR,
        _ => return None,
    })
}

/// Formats `value / unit` as a decimal number without trailing zeros.
fn decimal(value: u64, unit: u64) -> String {
    let fraction = value % unit;
    if fraction == 0 {
        return (value / unit).to_string();
    }
    let decimal_places = unit.ilog10() as usize;
    let padded = format!("{fraction:0decimal_places$}");
    format!("{}.{}", value / unit, padded.trim_end_matches('0'))
}

/// Quotes a string as Go's `time` package does. `"` and `\` get a backslash, and each byte that is
/// not printable ASCII becomes `\xNN`.
fn go_quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => {
                quoted.push('\\');
                quoted.push(char::from(byte));
            }
            b' '..0x80 => quoted.push(char::from(byte)),
            _ => quoted.push_str(&format!("\\x{byte:02x}")),
        }
    }
    quoted.push('"');
    quoted
}
