//! Formats an access log line in a buffer that each thread reuses. A text line is in Apache's
//! combined log format, followed by further fields as `name=value`. A JSON line has the same facts.
//! This runs for every request, so numbers are formatted by hand and not with `write!`.
//!
//! Invariant: a line is printable ASCII, and no value from a client can break out of its field.

use std::io::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;

use super::Format;
use crate::ids::write_hex;
use crate::query_redaction::redact;
use crate::record::{Summary, bytes_of, truncate};

/// The status that is logged if the client disconnects before the response. Log tools know it from
/// nginx.
const STATUS_CLIENT_LEFT: u64 = 499;

/// The buffers that are reused from one line to the next.
#[derive(Default)]
pub(super) struct Line {
    bytes: Vec<u8>,
    /// The second and the format for which `time` was rendered, so that it can be reused.
    time_key: Option<(u64, Format)>,
    /// The formatted time, with the fixed text around it. It leaves a quote open, which the code
    /// that writes the rest of the line must close.
    time: String,
}

/// Appends the parts of a line.
struct Output<'a> {
    bytes: &'a mut Vec<u8>,
    format: Format,
}

impl Line {
    pub fn format(&mut self, summary: &Summary<'_>, format: Format) -> &[u8] {
        self.update_time(summary.end.as_secs(), format);
        self.bytes.clear();
        let mut out = Output {
            bytes: &mut self.bytes,
            format,
        };
        match format {
            Format::Text => out.combined(summary, &self.time),
            Format::Json => out.json(summary, &self.time),
        }
        out.named_fields(summary);
        out.raw(if format == Format::Json { "}\n" } else { "\n" });
        &self.bytes
    }

    /// Formats the time of `second` (since 1970), unless the previous line already did.
    fn update_time(&mut self, second: u64, format: Format) {
        if self.time_key == Some((second, format)) {
            return;
        }
        self.time_key = Some((second, format));
        let time = Timestamp::from_second(second.cast_signed()).unwrap_or_default();
        let pattern = match format {
            // This ends with the opening quote of the request line.
            Format::Text => " - - [%d/%b/%Y:%H:%M:%S +0000] \"",
            // This leaves the string open, so that milliseconds can follow.
            Format::Json => "{\"time\":\"%Y-%m-%dT%H:%M:%S",
        };
        self.time = time.strftime(pattern).to_string();
    }
}

impl Output<'_> {
    /// Writes `client - - [time] "request" status bytes "referer" "user agent"`.
    ///
    /// Source: Apache HTTP Server 2.4 documentation, "Log Files", "Combined Log Format".
    fn combined(&mut self, summary: &Summary<'_>, time: &str) {
        self.address(summary.client.address);
        // `time` is ` - - [time] "`, which includes the opening quote of the request line.
        self.raw(time);
        match summary.request {
            Some(request) => {
                self.client_text(request.method.as_str().as_bytes());
                self.byte(b' ');
                self.url(request.target().as_bytes());
                self.byte(b' ');
                self.raw(request.protocol());
            }
            None => self.byte(b'-'),
        }
        self.raw("\" ");
        self.number(status_of(summary));
        self.byte(b' ');
        self.number(summary.sent_bytes);
        let referer = summary.request.and_then(|request| request.referer.as_ref());
        let user_agent = summary
            .request
            .and_then(|request| request.user_agent.as_ref());
        self.raw(" \"");
        self.url(referer.map_or(b"-", |value| value.as_bytes()));
        self.raw("\" \"");
        self.client_text(user_agent.map_or(b"-", |value| value.as_bytes()));
        self.byte(b'"');
    }

    /// Writes the facts of the combined log format as JSON fields. See [`Output::combined`].
    fn json(&mut self, summary: &Summary<'_>, time: &str) {
        // The argument `time` holds the start of the line up to the seconds, such as
        // `{"time":"2025-01-31T12:00:00`. The milliseconds and the closing quote are added below.
        self.raw(time);
        self.fraction(summary.end.subsec_millis().into());
        self.raw("Z\",\"client\":\"");
        self.address(summary.client.address);
        self.byte(b'"');
        if let Some(request) = summary.request {
            self.field("method", request.method.as_str().as_bytes());
            self.url_field("path", request.target().as_bytes());
            self.field("protocol", request.protocol().as_bytes());
            self.url_field("referer", bytes_of(&request.referer));
            self.field("user_agent", bytes_of(&request.user_agent));
        }
        self.name("status");
        self.number(status_of(summary));
        self.name("sent_bytes");
        self.number(summary.sent_bytes);
    }

    /// Writes the fields that the combined log format lacks.
    fn named_fields(&mut self, summary: &Summary<'_>) {
        if let Some(request) = summary.request {
            let scheme = if summary.client.is_tls {
                "https"
            } else {
                "http"
            };
            self.field("scheme", scheme.as_bytes());
            self.field("host", bytes_of(&request.host));
        }
        self.field("route", summary.labels.route.as_bytes());
        self.field("service", summary.labels.service.as_bytes());
        self.field("instance", summary.instance);
        self.name("received_bytes");
        self.number(summary.received_bytes);
        if let Some((_, wait)) = summary.response {
            self.milliseconds("wait_ms", wait);
        }
        self.milliseconds("duration_ms", summary.duration);
        if let Some(request) = summary.request {
            self.field("request_id", bytes_of(&request.id));
            if let Some(span) = request.span.as_ref().filter(|span| span.is_sampled()) {
                let mut digits = [0; 32];
                write_hex(digits.iter_mut(), span.trace_id);
                self.field("trace_id", &digits);
            }
        }
        self.field("error", summary.problem.as_bytes());
    }

    /// Appends text without escaping it.
    #[inline]
    fn raw(&mut self, text: &str) {
        self.bytes.extend_from_slice(text.as_bytes());
    }

    /// Appends one byte, which costs much less than [`Output::raw`] with a single character.
    #[inline]
    fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    /// Starts a named field: `,"name":` in JSON, and a space and `name=` in text.
    #[inline]
    fn name(&mut self, name: &str) {
        if self.format == Format::Json {
            self.raw(",\"");
            self.raw(name);
            self.raw("\":");
        } else {
            self.byte(b' ');
            self.raw(name);
            self.byte(b'=');
        }
    }

    /// Appends a named field with a quoted value. A field with an empty value is left out.
    #[inline]
    fn field(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.name(name);
            self.byte(b'"');
            self.client_text(value);
            self.byte(b'"');
        }
    }

    fn url_field(&mut self, name: &str, url: &[u8]) {
        if !url.is_empty() {
            self.name(name);
            self.byte(b'"');
            self.url(url);
            self.byte(b'"');
        }
    }

    /// Appends a URL to the log line, truncated and escaped. Hides the values of query parameters
    /// that look like secrets.
    fn url(&mut self, url: &[u8]) {
        // Truncate the URL as a whole, because `redact` passes it on in pieces, and `client_text`
        // would limit each piece separately.
        redact(truncate(url), &mut |piece| self.client_text(piece));
    }

    /// Appends a value from a client, truncated and escaped.
    fn client_text(&mut self, text: &[u8]) {
        let text = truncate(text);
        // Unlike `all`, this fold has no early exit, so the compiler can check many bytes at once.
        let is_all_plain = text
            .iter()
            .fold(true, |so_far, byte| so_far & is_plain(*byte));
        if is_all_plain {
            self.bytes.extend_from_slice(text);
        } else {
            self.escaped(text);
        }
    }

    #[cold]
    fn escaped(&mut self, text: &[u8]) {
        match self.format {
            Format::Text => {
                for &byte in text {
                    self.escaped_unit(byte.into(), "\\x", 2);
                }
            }
            Format::Json => {
                for unit in String::from_utf8_lossy(text).encode_utf16() {
                    self.escaped_unit(unit, "\\u", 4);
                }
            }
        }
    }

    /// Appends a byte or a UTF-16 code unit. Unless it is a plain character, it is written as
    /// `prefix` followed by `width` hexadecimal digits.
    fn escaped_unit(&mut self, unit: u16, prefix: &str, width: usize) {
        match u8::try_from(unit) {
            Ok(byte) if is_plain(byte) => self.bytes.push(byte),
            _ => drop(write!(self.bytes, "{prefix}{unit:0width$X}")),
        }
    }

    fn address(&mut self, address: IpAddr) {
        match address.to_canonical() {
            IpAddr::V4(address) => {
                for octet in address.octets() {
                    self.number(octet.into());
                    self.byte(b'.');
                }
                // Remove the dot after the last octet.
                self.bytes.pop();
            }
            IpAddr::V6(address) => drop(write!(self.bytes, "{address}")),
        }
    }

    /// Appends a named field with a duration in milliseconds, to three decimal places.
    fn milliseconds(&mut self, name: &str, time: Duration) {
        self.name(name);
        self.number(time.as_secs().saturating_mul(1000) + u64::from(time.subsec_millis()));
        self.fraction(u64::from(time.subsec_micros() % 1000));
    }

    /// Appends a decimal point and three digits.
    fn fraction(&mut self, thousandths: u64) {
        let [first, second, third] =
            [thousandths / 100, thousandths / 10, thousandths].map(last_digit);
        self.bytes.extend_from_slice(&[b'.', first, second, third]);
    }

    /// Appends a decimal number. Formatting it with `write!` would cost several times as much.
    fn number(&mut self, number: u64) {
        if number >= 10 {
            self.number(number / 10);
        }
        self.bytes.push(last_digit(number));
    }
}

fn status_of(summary: &Summary<'_>) -> u64 {
    summary
        .response
        .map_or(STATUS_CLIENT_LEFT, |(status, _)| status.as_u16().into())
}

fn last_digit(number: u64) -> u8 {
    b'0' + (number % 10) as u8
}

/// True if a byte needs no escaping. `&` avoids the branches of `&&`.
fn is_plain(byte: u8) -> bool {
    (b' '..=b'~').contains(&byte) & (byte != b'"') & (byte != b'\\')
}
