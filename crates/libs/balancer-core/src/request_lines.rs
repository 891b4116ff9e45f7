//! Tracks the request boundaries in the bytes that an HTTP/1.1 client sends, and percent-encodes
//! those characters in request targets that hyper rejects but other servers accept, such as the
//! quotes of JSON in a query.
//!
//! `RequestLines::encode` cuts the bytes into *parts*: a line, or a piece of a line or of a body.
//! Each part advances the `ParserState`, which tells whether the next part is in a request line.
//!
//! Invariant: bodies are never modified. Once it is unclear where a request ends, the rest of the
//! connection passes through unchanged.

use memchr::memchr;

/// The parser buffers this much of an incomplete line, which is enough for the headers that
/// determine the length of a request.
const LINE_BYTES_MAX: usize = 256;

/// The part of a request that the next byte belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ParserState {
    #[default]
    RequestLine,
    Headers,
    /// Inside a body of known length, with this many bytes remaining.
    Body(u64),
    ChunkSize,
    /// Inside a chunk, with this many bytes remaining, including the CRLF that ends the chunk.
    Chunk(u64),
    Trailers,
    /// The framing could not be understood, so the request boundaries are lost.
    Unknown,
    /// The client may have switched to another protocol, such as HTTP/2 or WebSocket.
    OtherProtocol,
}

/// Says what kind of HTTP server reads a client's connection: a proxy, or the agent's API. This
/// decides which characters in URLs are percent-encoded before they are parsed, and how
/// `RequestLines` treats the headers `Expect` and `Upgrade`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reader {
    /// A proxy, which forwards requests to a service instance. Tribune's own proxy needs only
    /// `encode_head`. For a proxy on hyper's server, `RequestLines` also keeps hyper from answering
    /// `Expect: 100-continue`, because only the instance can decide whether it wants the body.
    #[default]
    Proxy,
    /// The agent's HTTP API. It accepts more characters in URLs than a proxy does, such as `#`, so
    /// these are percent-encoded for hyper too. An `Upgrade` header is ignored, because the API
    /// never switches protocols.
    Api,
}

/// Finds the request lines in the bytes of one HTTP/1.1 connection. In their URLs, it
/// percent-encodes the characters that hyper would reject but other servers accept.
#[derive(Debug, Default)]
pub struct RequestLines {
    reader: Reader,
    /// True if an empty `Expect` header must be inserted, because the client has just sent `Expect:
    /// 100-continue` to a proxy.
    ///
    /// hyper would answer `100 Continue` itself, but the backend should decide whether it wants the
    /// body. The empty header prevents that answer, because hyper looks only at the last `Expect`.
    owes_empty_expect: bool,
    state: ParserState,
    /// The state that the parser enters at the end of the current request's headers. The default is
    /// `RequestLine`, because a request without a body is followed directly by the next request. A
    /// header that announces a body or another protocol changes this field.
    after_headers: ParserState,
    /// The start of a line whose end has not arrived yet.
    partial_line: Vec<u8>,
    /// The number of requests whose headers have arrived completely.
    head_count: u64,
}

impl RequestLines {
    pub fn new(reader: Reader) -> RequestLines {
        RequestLines {
            reader,
            ..RequestLines::default()
        }
    }

    /// Scans the next bytes from the client. Returns the bytes that hyper should read instead, or
    /// `None` if nothing had to change.
    ///
    /// Unusual characters in URLs are percent-encoded. For a proxy, an empty `Expect` header is
    /// also added after `Expect: 100-continue`, which keeps hyper from sending `100 Continue`
    /// itself.
    pub fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        // The output stays `None` until the first change, and then starts as a copy of the bytes
        // before that change. So most requests are never copied.
        let mut encoded: Option<Vec<u8>> = None;
        let copy_up_to = |end: usize| bytes.split_at(end).0.to_vec();
        let reader = self.reader;
        let mut rest = bytes;
        while !rest.is_empty() {
            let (part, after_part) = rest.split_at(self.next_part_length(rest));
            let part_start = bytes.len() - rest.len();
            let part_end = part_start + part.len();

            if self.state == ParserState::RequestLine && reader.encodes_any(part) {
                let encoded = encoded.get_or_insert_with(|| copy_up_to(part_start));
                for byte in part {
                    push_encoded(*byte, reader, encoded);
                }
            } else if let Some(encoded) = &mut encoded {
                encoded.extend(part);
            }

            self.advance(part);
            if self.owes_empty_expect {
                self.owes_empty_expect = false;
                // Keep hyper from sending `100 Continue`: it looks only at the last `Expect`
                // header.
                let encoded = encoded.get_or_insert_with(|| copy_up_to(part_end));
                encoded.extend(b"expect:\r\n");
            }
            rest = after_part;
        }
        encoded
    }

    /// Returns how many bytes at the start of `bytes` belong to the current line, body or chunk.
    fn next_part_length(&self, bytes: &[u8]) -> usize {
        match self.state {
            ParserState::Unknown | ParserState::OtherProtocol => bytes.len(),
            ParserState::Body(remaining) | ParserState::Chunk(remaining) => {
                let remaining = usize::try_from(remaining).unwrap_or(usize::MAX);
                remaining.min(bytes.len())
            }
            _ => first_line_length(bytes),
        }
    }

    /// Returns true if the client is, or may be, in the middle of sending a request.
    pub fn is_inside(&self) -> bool {
        match self.state {
            ParserState::RequestLine => !self.partial_line.is_empty(),
            state => state != ParserState::OtherProtocol,
        }
    }

    /// Returns the number of requests whose headers have arrived completely.
    pub fn head_count(&self) -> u64 {
        self.head_count
    }

    /// Returns true if the next byte is known to belong to a request line or its headers.
    pub fn expects_head(&self) -> bool {
        matches!(self.state, ParserState::RequestLine | ParserState::Headers)
    }

    /// Returns true if it has become unclear where the client's requests end.
    pub fn has_lost_track(&self) -> bool {
        self.state == ParserState::Unknown
    }

    /// Advances the parser past `part`, which is a whole line, or a piece of a line or a body.
    fn advance(&mut self, part: &[u8]) {
        let length = u64::try_from(part.len()).unwrap_or(u64::MAX);
        self.state = match self.state {
            ParserState::Unknown | ParserState::OtherProtocol => self.state,
            ParserState::Body(remaining) if remaining > length => {
                ParserState::Body(remaining - length)
            }
            ParserState::Body(_) => ParserState::RequestLine,
            ParserState::Chunk(remaining) if remaining > length => {
                ParserState::Chunk(remaining - length)
            }
            ParserState::Chunk(_) => ParserState::ChunkSize,
            _ => self.state_after_line_part(part),
        };
    }

    /// Parses a line of an HTTP request, or a piece of a line, and returns the parser's next state.
    /// Pieces are buffered until the line feed arrives.
    fn state_after_line_part(&mut self, part: &[u8]) -> ParserState {
        let ends_line = part.ends_with(b"\n");
        if ends_line && self.partial_line.is_empty() {
            return self.state_after_line(part);
        }
        let free_bytes = LINE_BYTES_MAX.saturating_sub(self.partial_line.len());
        self.partial_line.extend(part.iter().take(free_bytes));
        if !ends_line {
            return self.state;
        }
        let line = std::mem::take(&mut self.partial_line);
        self.state_after_line(&line)
    }

    /// Parses one line of an HTTP request, and returns the parser's next state. If `line` does not
    /// end with a line feed, it was truncated to `LINE_BYTES_MAX`.
    fn state_after_line(&mut self, line: &[u8]) -> ParserState {
        let is_truncated = !line.ends_with(b"\n");
        let line = line.trim_ascii_end();
        match self.state {
            // Some clients send an empty line after a body.
            ParserState::RequestLine if line.is_empty() => ParserState::RequestLine,
            // `PRI` starts the HTTP/2 preface, and `CONNECT` starts a tunnel.
            ParserState::RequestLine
                if line.starts_with(b"PRI ") || line.starts_with(b"CONNECT ") =>
            {
                ParserState::OtherProtocol
            }
            ParserState::RequestLine => {
                self.after_headers = ParserState::RequestLine;
                ParserState::Headers
            }
            ParserState::Headers if line.is_empty() => {
                self.head_count += 1;
                self.after_headers
            }
            ParserState::Headers => {
                self.inspect_header(line, is_truncated);
                ParserState::Headers
            }
            // The parser keeps only the start of a very long line. Unless that part includes the
            // `;` that ends the chunk size, some digits may be missing, so the size is unknown.
            ParserState::ChunkSize if is_truncated && !line.contains(&b';') => ParserState::Unknown,
            ParserState::ChunkSize => state_after_chunk_size(line),
            ParserState::Trailers if line.is_empty() => ParserState::RequestLine,
            ParserState::Trailers => ParserState::Trailers,
            _ => ParserState::Unknown,
        }
    }

    /// Inspects one header line of a request, and records what it says about the bytes after the
    /// headers, such as the length of the body.
    ///
    /// In a proxy, `Expect: 100-continue` also makes `encode` insert an empty `Expect` header. That
    /// keeps hyper from sending `100 Continue` before the service instance has asked for the body.
    fn inspect_header(&mut self, line: &[u8], is_truncated: bool) {
        // This function only handles `Content-Length`, `Expect`, `Transfer-Encoding` and `Upgrade`,
        // so most other headers can be skipped by their first letter.
        if !matches!(
            line.first().map(u8::to_ascii_lowercase),
            Some(b'c' | b'e' | b't' | b'u')
        ) {
            return;
        }
        let value_of = |name: &[u8]| header_value(line, name, is_truncated);
        let is_proxy = self.reader == Reader::Proxy;
        self.owes_empty_expect = is_proxy
            && value_of(b"expect:")
                .is_some_and(|value| value.eq_ignore_ascii_case(b"100-continue"));
        self.update_after_headers(line, is_truncated);
    }

    /// Records what a header line says about the bytes after the request's headers. If headers
    /// disagree, `Transfer-Encoding` wins over a valid `Content-Length`. In a proxy, `Upgrade` wins
    /// over both.
    fn update_after_headers(&mut self, line: &[u8], is_truncated: bool) {
        if self.after_headers == ParserState::OtherProtocol {
            return;
        }

        let value_of = |name: &[u8]| header_value(line, name, is_truncated);
        let is_proxy = self.reader == Reader::Proxy;
        if let Some(length) = value_of(b"content-length:") {
            // An earlier header that has set the framing, such as chunked coding, takes precedence.
            let has_no_body_yet = self.after_headers == ParserState::RequestLine;
            if has_no_body_yet {
                self.after_headers = match parse_number(length, 10) {
                    Some(0) => ParserState::RequestLine,
                    Some(length) => ParserState::Body(length),
                    None => ParserState::Unknown,
                };
            }
        } else if let Some(coding) = value_of(b"transfer-encoding:") {
            let is_framing_lost = self.after_headers == ParserState::Unknown;
            self.after_headers = if !is_framing_lost && coding.eq_ignore_ascii_case(b"chunked") {
                ParserState::ChunkSize
            } else {
                ParserState::Unknown
            };
        } else if is_proxy
            && let Some(protocols) = value_of(b"upgrade:")
            && !is_ignored_upgrade(protocols)
        {
            self.after_headers = ParserState::OtherProtocol;
        }
    }
}

impl Reader {
    /// Percent-encodes the unusual characters in the first line of a request's head. Returns the
    /// whole new head, or `None` if nothing had to change.
    #[inline]
    pub fn encode_head(self, head: &[u8]) -> Option<Vec<u8>> {
        let (request_line, fields) = head.split_at(first_line_length(head));
        if !self.encodes_any(request_line) {
            return None;
        }
        let mut encoded = Vec::new();
        for byte in request_line {
            push_encoded(*byte, self, &mut encoded);
        }
        encoded.extend(fields);
        Some(encoded)
    }

    /// Returns true if `byte` must be percent-encoded in a request target, because it is invalid in
    /// a URI but other servers accept it. For the HTTP API this includes `#`, which Consul's Go
    /// server treats as an ordinary character rather than as the start of a fragment.
    fn encodes(self, byte: u8) -> bool {
        let table = match self {
            Reader::Proxy => &ENCODED_FOR_PROXY,
            Reader::Api => &ENCODED_FOR_API,
        };
        table.get(usize::from(byte)) == Some(&true)
    }

    /// Returns true if any of `bytes` must be percent-encoded. Usually none must, so a scan without
    /// an early exit is faster.
    fn encodes_any(self, bytes: &[u8]) -> bool {
        bytes
            .iter()
            .fold(false, |found, byte| found | self.encodes(*byte))
    }
}

/// The bytes that need encoding. These are lookup tables because every byte of every request line
/// is checked.
static ENCODED_FOR_PROXY: [bool; 256] = non_ascii_and(br#""<>`"#);
static ENCODED_FOR_API: [bool; 256] = non_ascii_and(br#""<>`#\^{|}"#);

/// Builds a lookup table that is true for the given symbols and for all non-ASCII bytes.
#[expect(clippy::indexing_slicing, reason = "it runs at compile time")]
const fn non_ascii_and(mut symbols: &[u8]) -> [bool; 256] {
    let mut table = [false; 256];
    let mut byte = 0x80;
    while byte < table.len() {
        table[byte] = true;
        byte += 1;
    }
    while let [symbol, rest @ ..] = symbols {
        table[*symbol as usize] = true;
        symbols = rest;
    }
    table
}

/// Returns true if an `Upgrade` header offers HTTP/2 or TLS. A proxy declines these upgrades,
/// because it could not inspect the requests that follow.
pub fn is_ignored_upgrade(protocols: &[u8]) -> bool {
    protocols
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
        .any(|name| starts_with_ignore_case(name, b"h2") || starts_with_ignore_case(name, b"tls/"))
}

/// Returns the length of the first line with its line feed, or of all bytes if there is none.
fn first_line_length(bytes: &[u8]) -> usize {
    memchr(b'\n', bytes).map_or(bytes.len(), |position| position + 1)
}

fn starts_with_ignore_case(bytes: &[u8], prefix: &[u8]) -> bool {
    bytes
        .get(..prefix.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Returns the value in a header line if the line starts with `name`, which includes the colon.
///
/// If the line was truncated, its value is unknown, and this returns the placeholder `?`. The
/// caller treats `?` like any other value that it does not recognize:
/// - In `Content-Length` or `Transfer-Encoding`, it means that the end of the body is unknown.
/// - In `Upgrade`, a proxy counts it as a switch to another protocol.
/// - In `Expect`, it is ignored.
#[inline]
fn header_value<'a>(line: &'a [u8], name: &[u8], is_truncated: bool) -> Option<&'a [u8]> {
    let (line_name, value) = line.split_at_checked(name.len())?;
    if !line_name.eq_ignore_ascii_case(name) {
        return None;
    }
    let unreadable_value = b"?";
    Some(if is_truncated {
        unreadable_value
    } else {
        value.trim_ascii()
    })
}

fn state_after_chunk_size(line: &[u8]) -> ParserState {
    let size = line.split(|byte| *byte == b';').next().unwrap_or_default();
    match parse_number(size.trim_ascii(), 16) {
        Some(0) => ParserState::Trailers,
        // The data of each chunk is followed by a CRLF, which takes two more bytes.
        Some(size) => size
            .checked_add(2)
            .map_or(ParserState::Unknown, ParserState::Chunk),
        None => ParserState::Unknown,
    }
}

fn parse_number(digits: &[u8], radix: u32) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0_u64, |number, digit| {
        let value = char::from(*digit).to_digit(radix)?;
        number.checked_mul(radix.into())?.checked_add(value.into())
    })
}

/// Appends one byte of a URL to `encoded`, and percent-encodes it if `reader` needs that.
fn push_encoded(byte: u8, reader: Reader, encoded: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    if reader.encodes(byte) {
        let digit = |value: u8| DIGITS.get(usize::from(value)).copied();
        encoded.push(b'%');
        encoded.extend(digit(byte / 16));
        encoded.extend(digit(byte % 16));
    } else {
        encoded.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What hyper reads if the bytes come in parts of this size.
    fn read(bytes: &[u8], part_bytes: usize) -> Vec<u8> {
        let mut lines = RequestLines::default();
        let parts = bytes.chunks(part_bytes);
        parts
            .flat_map(|part| lines.encode(part).unwrap_or_else(|| part.to_vec()))
            .collect()
    }

    #[test]
    fn only_targets_of_requests_change_however_they_are_cut() {
        let get = (
            "GET /<a>?q={\"b\":1} HTTP/1.1\r\n",
            "GET /%3Ca%3E?q={%22b%22:1} HTTP/1.1\r\n",
        );
        let others = [
            "X-Quoted: \"<a>\"\r\n\r\n",
            "Content-Length: 9\r\n\r\nGET /\"\r\n\r\n",
            "Content-Length: 0\r\nUpgrade: h2c\r\n\r\n",
            "Transfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\nA;x=\"\"\r\nGET /\"\r\n\r\n\r\n\
             0\r\nX-Trailer: \"\r\n\r\n",
            "\n\n",
        ];
        let random = &mut crate::selection::hash_of(b"a seed", 1);
        for _ in 0..200 {
            let mut sent = String::new();
            let mut expected = String::new();
            for _ in 0..5 {
                *random = crate::selection::hash_of(&[], *random);
                let other = others[usize::try_from(*random).unwrap() % others.len()];
                sent += &(get.0.to_owned() + other);
                expected += &(get.1.to_owned() + other);
            }
            let part_bytes = usize::try_from(*random >> 32).unwrap() % 90 + 1;
            let read = String::from_utf8(read(sent.as_bytes(), part_bytes)).unwrap();
            assert_eq!(read, expected, "in parts of {part_bytes} bytes");
        }
    }

    #[test]
    fn a_length_that_is_too_long_to_keep_changes_no_body() {
        let zeros = "0".repeat(300);
        for head in [
            format!("Content-Length: {zeros}9\r\n\r\n"),
            format!("Transfer-Encoding: chunked\r\n\r\n{zeros}9\r\n"),
        ] {
            let sent = format!("PUT / HTTP/1.1\r\n{head}\r\n\"quote\"");
            assert_eq!(read(sent.as_bytes(), 7), sent.as_bytes());
        }
    }

    #[test]
    fn bytes_that_are_no_utf8_are_encoded() {
        assert_eq!(
            read(b"GET /\xe9 HTTP/1.0\r\n\r\n", 99),
            b"GET /%E9 HTTP/1.0\r\n\r\n"
        );
    }

    #[test]
    fn nothing_changes_after_another_protocol_or_something_unclear() {
        let next = "GET /\" HTTP/1.1\r\n\r\n";
        for head in [
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            "CONNECT a:1 HTTP/1.1\r\n\r\n",
            "GET / HTTP/1.1\r\nUpgrade: websocket\r\n\r\n",
            "GET / HTTP/1.1\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n",
            "POST / HTTP/1.1\r\nContent-Length: 1, 1\r\n\r\n",
            "POST / HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
            "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n+1\r\n",
            "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
        ] {
            let sent = head.to_owned() + next;
            assert_eq!(read(sent.as_bytes(), 1000), sent.as_bytes(), "{head}");
        }
    }

    #[test]
    fn the_rest_of_a_request_ends_with_it() {
        for (sent, expected) in [
            ("", false),
            ("GET", true),
            ("GET / HTTP/1.1\r\n", true),
            ("GET / HTTP/1.1\r\n\r\n", false),
            ("POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\na", true),
            ("POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\nab", false),
            ("POST / HTTP/1.1\r\nContent-Length: x\r\n\r\nab", true),
            ("GET / HTTP/1.1\r\nUpgrade: websocket\r\n\r\n", false),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", false),
        ] {
            let mut lines = RequestLines::default();
            lines.encode(sent.as_bytes());
            assert_eq!(lines.is_inside(), expected, "{sent}");
        }
    }
}
