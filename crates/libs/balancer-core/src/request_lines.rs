//! Tracks the request boundaries in the bytes that an HTTP/1.1 client sends, and percent-encodes
//! those characters in request targets that hyper rejects but other servers accept, such as the
//! quotes of JSON in a query.
//!
//! Invariant: bodies are never modified. Once it is unclear where a request ends, the rest of the
//! connection passes through unchanged.

use std::io::BufRead;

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
    Other,
}

/// The kind of server that receives the requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reader {
    /// The requests go to a proxy, which forwards their URLs to a service instance. The instance,
    /// not the proxy, responds to an `Expect` header.
    #[default]
    Proxy,
    /// The HTTP API, which decodes request targets as Go does and never switches protocols.
    Api,
}

/// Finds the request lines in the bytes of one HTTP/1.1 connection. In their URLs, it
/// percent-encodes the characters that hyper would reject but other servers accept.
#[derive(Debug, Default)]
pub struct RequestLines {
    reader: Reader,
    /// True right after an `Expect` header that would make hyper send `100 Continue` by itself.
    has_expect: bool,
    state: ParserState,
    /// The state to enter at the end of the current request's headers.
    next: ParserState,
    /// The start of a line whose end has not arrived yet.
    line: Vec<u8>,
}

impl RequestLines {
    pub fn new(reader: Reader) -> RequestLines {
        RequestLines {
            reader,
            ..RequestLines::default()
        }
    }

    /// Processes the next bytes from the client. Returns the bytes that hyper should read in their
    /// place, or `None` if they need no change.
    pub fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut encoded = None::<Vec<u8>>;
        let mut rest = bytes;
        while !rest.is_empty() {
            let length = match self.state {
                ParserState::Unknown | ParserState::Other => rest.len(),
                ParserState::Body(left) | ParserState::Chunk(left) => {
                    usize::try_from(left).unwrap_or(usize::MAX).min(rest.len())
                }
                // Take one line. `skip_until` cannot fail on a byte slice.
                _ => (&mut &*rest).skip_until(b'\n').unwrap_or(rest.len()),
            };
            let (part, after) = rest.split_at(length);
            let reader = self.reader;
            let before = bytes.len() - rest.len();
            if self.state == ParserState::RequestLine
                && part.iter().any(|byte| reader.encodes(*byte))
            {
                let encoded = encoded.get_or_insert_with(|| bytes.split_at(before).0.to_vec());
                for byte in part {
                    encode(*byte, reader, encoded);
                }
            } else if let Some(encoded) = &mut encoded {
                encoded.extend(part);
            }
            self.advance(part);
            if self.has_expect {
                self.has_expect = false;
                // hyper only looks at the last `Expect` header, so adding an empty one stops it
                // from sending `100 Continue` by itself.
                let passed = || bytes.split_at(before + length).0.to_vec();
                encoded.get_or_insert_with(passed).extend(b"expect:\r\n");
            }
            rest = after;
        }
        encoded
    }

    /// Returns true if the client is, or may be, in the middle of sending a request.
    pub fn is_inside(&self) -> bool {
        match self.state {
            ParserState::RequestLine => !self.line.is_empty(),
            state => state != ParserState::Other,
        }
    }

    /// Advances the parser past `part`, which is a whole line, or a piece of a line or a body.
    fn advance(&mut self, part: &[u8]) {
        let length = u64::try_from(part.len()).unwrap_or(u64::MAX);
        self.state = match self.state {
            ParserState::Unknown | ParserState::Other => self.state,
            ParserState::Body(left) if left > length => ParserState::Body(left - length),
            ParserState::Body(_) => ParserState::RequestLine,
            ParserState::Chunk(left) if left > length => ParserState::Chunk(left - length),
            ParserState::Chunk(_) => ParserState::ChunkSize,
            _ if part.ends_with(b"\n") && self.line.is_empty() => self.after_line(part),
            state => {
                let free_bytes = LINE_BYTES_MAX.saturating_sub(self.line.len());
                self.line.extend(part.iter().take(free_bytes));
                if part.ends_with(b"\n") {
                    let line = std::mem::take(&mut self.line);
                    self.after_line(&line)
                } else {
                    state
                }
            }
        };
    }

    /// Returns the state that follows a line. A line without a line feed has been truncated to
    /// `LINE_BYTES_MAX`.
    fn after_line(&mut self, line: &[u8]) -> ParserState {
        let is_cut = !line.ends_with(b"\n");
        let line = line.trim_ascii_end();
        match self.state {
            // Some clients send an empty line after a body.
            ParserState::RequestLine if line.is_empty() => ParserState::RequestLine,
            // `PRI` starts the HTTP/2 preface, and `CONNECT` starts a tunnel.
            ParserState::RequestLine
                if line.starts_with(b"PRI ") || line.starts_with(b"CONNECT ") =>
            {
                ParserState::Other
            }
            ParserState::RequestLine => {
                self.next = ParserState::RequestLine;
                ParserState::Headers
            }
            ParserState::Headers if line.is_empty() => self.next,
            ParserState::Headers => {
                self.after_header(line, is_cut);
                ParserState::Headers
            }
            ParserState::ChunkSize if is_cut && !line.contains(&b';') => ParserState::Unknown,
            ParserState::ChunkSize => after_chunk_size(line),
            ParserState::Trailers if line.is_empty() => ParserState::RequestLine,
            ParserState::Trailers => ParserState::Trailers,
            _ => ParserState::Unknown,
        }
    }

    /// Inspects one header line. If the header determines what comes after the request's headers,
    /// such as a body of a given length or another protocol, records that in `self.next`.
    fn after_header(&mut self, line: &[u8], is_cut: bool) {
        // This function only handles `Content-Length`, `Expect`, `Transfer-Encoding` and `Upgrade`,
        // so most other headers can be skipped by their first letter.
        if !matches!(
            line.first().map(u8::to_ascii_lowercase),
            Some(b'c' | b'e' | b't' | b'u')
        ) {
            return;
        }
        let value_of = |name: &[u8]| header_value(line, name, is_cut);
        let is_proxy = self.reader == Reader::Proxy;
        self.has_expect = is_proxy
            && value_of(b"expect:")
                .is_some_and(|value| value.eq_ignore_ascii_case(b"100-continue"));
        if self.next == ParserState::Other {
            return;
        }

        if let Some(length) = value_of(b"content-length:") {
            // An earlier header that has set the framing, such as chunked coding, takes precedence.
            if self.next == ParserState::RequestLine {
                self.next = match parse_number(length, 10) {
                    Some(0) => ParserState::RequestLine,
                    Some(length) => ParserState::Body(length),
                    None => ParserState::Unknown,
                };
            }
        } else if let Some(coding) = value_of(b"transfer-encoding:") {
            self.next =
                if self.next != ParserState::Unknown && coding.eq_ignore_ascii_case(b"chunked") {
                    ParserState::ChunkSize
                } else {
                    ParserState::Unknown
                };
        } else if is_proxy
            && let Some(protocols) = value_of(b"upgrade:")
            && !is_ignored_upgrade(protocols)
        {
            self.next = ParserState::Other;
        }
    }
}

impl Reader {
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

fn starts_with_ignore_case(bytes: &[u8], prefix: &[u8]) -> bool {
    bytes
        .get(..prefix.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Returns the value in a header line if the line starts with `name`, which includes the colon.
/// The value of a truncated line is unknown, and is returned as `?`.
#[inline]
fn header_value<'a>(line: &'a [u8], name: &[u8], is_cut: bool) -> Option<&'a [u8]> {
    let (line_name, value) = line.split_at_checked(name.len())?;
    if !line_name.eq_ignore_ascii_case(name) {
        return None;
    }
    Some(if is_cut { b"?" } else { value.trim_ascii() })
}

fn after_chunk_size(line: &[u8]) -> ParserState {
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

fn parse_number(text: &[u8], radix: u32) -> Option<u64> {
    let text = std::str::from_utf8(text)
        .ok()
        .filter(|text| !text.starts_with('+'))?;
    u64::from_str_radix(text, radix).ok()
}

fn encode(byte: u8, reader: Reader, encoded: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    if reader.encodes(byte) {
        let digit = |value: u8| DIGITS.get(usize::from(value)).copied();
        encoded.push(b'%');
        encoded.extend([digit(byte >> 4), digit(byte & 15)].into_iter().flatten());
    } else {
        encoded.push(byte);
    }
}

/// The parser buffers this much of an incomplete line, which is enough for the headers that
/// determine the length of a request.
const LINE_BYTES_MAX: usize = 256;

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
