//! Formats an access log line in a buffer that each thread reuses.
//!
//! Invariant: a line is printable ASCII, and no value from a client can break out of its field.

use std::io::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;

use super::Format;
use crate::ids::write_hex;
use crate::query::redact;
use crate::record::{Summary, bytes_of, truncate};

#[derive(Default)]
pub(super) struct Line {
    bytes: Vec<u8>,
    /// The second and the format for which `time` was rendered, so that it can be reused.
    time_key: Option<(u64, Format)>,
    time: String,
}

/// Appends the parts of a line.
struct Output<'a> {
    bytes: &'a mut Vec<u8>,
    format: Format,
}

impl Line {
    pub fn format(&mut self, summary: &Summary<'_>, format: Format) -> &[u8] {
        let second = summary.end.as_secs();
        if self.time_key != Some((second, format)) {
            self.time_key = Some((second, format));
            let time = Timestamp::from_second(second.cast_signed()).unwrap_or_default();
            let pattern = match format {
                Format::Text => " - - [%d/%b/%Y:%H:%M:%S +0000] \"",
                Format::Json => "{\"time\":\"%Y-%m-%dT%H:%M:%S",
            };
            self.time = time.strftime(pattern).to_string();
        }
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
}

impl Output<'_> {
    /// Source: Apache HTTP Server 2.4 documentation, "Log Files", "Combined Log Format".
    fn combined(&mut self, summary: &Summary<'_>, time: &str) {
        self.address(summary.client.address);
        self.raw(time);
        match summary.request {
            Some(request) => {
                self.text(request.method.as_str().as_bytes());
                self.symbol(b' ');
                self.url(request.target().as_bytes());
                self.symbol(b' ');
                self.raw(request.protocol());
            }
            None => self.symbol(b'-'),
        }
        self.raw("\" ");
        self.number(status_of(summary));
        self.symbol(b' ');
        self.number(summary.sent_bytes);
        let (referer, user_agent) = summary.request.map_or((&None, &None), |request| {
            (&request.referer, &request.user_agent)
        });
        self.raw(" \"");
        self.url(referer.as_ref().map_or(b"-", |value| value.as_bytes()));
        self.raw("\" \"");
        self.text(user_agent.as_ref().map_or(b"-", |value| value.as_bytes()));
        self.symbol(b'"');
    }

    /// Writes the facts of the combined log format as JSON fields. See [`Output::combined`].
    fn json(&mut self, summary: &Summary<'_>, time: &str) {
        self.raw(time);
        self.fraction(summary.end.subsec_millis().into());
        self.raw("Z\",\"client\":\"");
        self.address(summary.client.address);
        self.symbol(b'"');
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

    fn named_fields(&mut self, summary: &Summary<'_>) {
        if let Some(request) = summary.request {
            self.field(
                "scheme",
                if summary.client.is_tls {
                    b"https"
                } else {
                    b"http"
                },
            );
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

    #[inline]
    fn raw(&mut self, text: &str) {
        self.bytes.extend_from_slice(text.as_bytes());
    }

    /// Appends one byte, which costs much less than [`Output::raw`] with a single character.
    #[inline]
    fn symbol(&mut self, symbol: u8) {
        self.bytes.push(symbol);
    }

    #[inline]
    fn name(&mut self, name: &str) {
        if self.format == Format::Json {
            self.raw(",\"");
            self.raw(name);
            self.raw("\":");
        } else {
            self.symbol(b' ');
            self.raw(name);
            self.symbol(b'=');
        }
    }

    /// Appends a named field with a quoted value. A field with an empty value is left out.
    #[inline]
    fn field(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.name(name);
            self.symbol(b'"');
            self.text(value);
            self.symbol(b'"');
        }
    }

    fn url_field(&mut self, name: &str, url: &[u8]) {
        if !url.is_empty() {
            self.name(name);
            self.symbol(b'"');
            self.url(url);
            self.symbol(b'"');
        }
    }

    fn url(&mut self, url: &[u8]) {
        redact(truncate(url), &mut |piece| self.text(piece));
    }

    fn text(&mut self, text: &[u8]) {
        let text = truncate(text);
        // Unlike `all`, this fold has no early exit, so the compiler can check many bytes at once.
        if text.iter().fold(true, |all, byte| all & is_plain(*byte)) {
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
                    self.symbol(b'.');
                }
                self.bytes.pop();
            }
            IpAddr::V6(address) => drop(write!(self.bytes, "{address}")),
        }
    }

    fn milliseconds(&mut self, name: &str, time: Duration) {
        self.name(name);
        self.number(time.as_secs().saturating_mul(1000) + u64::from(time.subsec_millis()));
        self.fraction(u64::from(time.subsec_micros() % 1000));
    }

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

fn is_plain(byte: u8) -> bool {
    (b' '..=b'~').contains(&byte) & (byte != b'"') & (byte != b'\\')
}

/// The status that is logged if the client disconnects before the response. Log tools know it from
/// nginx.
const STATUS_CLIENT_LEFT: u64 = 499;
