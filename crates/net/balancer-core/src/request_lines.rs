//! Follows the requests in what a client with HTTP/1.1 sends, and encodes the characters in their
//! targets that hyper refuses and other servers accept, such as the quotes of JSON in a query.
//!
//! Invariant: no body changes. If it is not clear where a request ends, nothing changes any more.

use std::io::BufRead;

/// Where the next byte belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    RequestLine,
    Headers,
    /// So many bytes of a body are left.
    Body(u64),
    ChunkSize,
    /// So many bytes of a chunk are left, with its end.
    Chunk(u64),
    Trailers,
    /// Something unclear.
    Unknown,
    /// Another protocol.
    Other,
}

/// Who reads the requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reader {
    /// It passes targets on, and lets an instance decide on `Expect`.
    #[default]
    Proxy,
    /// It decodes targets as Go does, and never changes to another protocol.
    Api,
}

/// The requests of one connection.
#[derive(Debug, Default)]
pub struct RequestLines {
    reader: Reader,
    /// True after a line that makes hyper send `100 Continue` by itself.
    has_expect: bool,
    place: Place,
    /// What comes after the headers.
    next: Place,
    /// The beginning of a line whose end has not come yet.
    line: Vec<u8>,
}

impl RequestLines {
    pub fn new(reader: Reader) -> RequestLines {
        RequestLines {
            reader,
            ..RequestLines::default()
        }
    }

    /// What hyper is to read instead of the next bytes. None if it can read them as they are.
    pub fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut encoded = None::<Vec<u8>>;
        let mut rest = bytes;
        while !rest.is_empty() {
            let length = match self.place {
                Place::Unknown | Place::Other => rest.len(),
                Place::Body(left) | Place::Chunk(left) => {
                    usize::try_from(left).unwrap_or(usize::MAX).min(rest.len())
                }
                // Reading from memory does not fail.
                _ => (&mut &*rest).skip_until(b'\n').unwrap_or(rest.len()),
            };
            let (part, after) = rest.split_at(length);
            let reader = self.reader;
            let before = bytes.len() - rest.len();
            if self.place == Place::RequestLine && part.iter().any(|byte| reader.encodes(*byte)) {
                let encoded = encoded.get_or_insert_with(|| bytes.split_at(before).0.to_vec());
                part.iter().for_each(|byte| encode(*byte, reader, encoded));
            } else if let Some(encoded) = &mut encoded {
                encoded.extend(part);
            }
            self.pass(part);
            if std::mem::take(&mut self.has_expect) {
                // hyper looks only at the last one.
                let passed = || bytes.split_at(before + length).0.to_vec();
                encoded.get_or_insert_with(passed).extend(b"expect:\r\n");
            }
            rest = after;
        }
        encoded
    }

    /// True if the client has more to send of a request, or may have.
    pub fn is_inside(&self) -> bool {
        match self.place {
            Place::RequestLine => !self.line.is_empty(),
            place => place != Place::Other,
        }
    }

    /// Goes on after a line, or after a part of a line or a body.
    fn pass(&mut self, part: &[u8]) {
        let length = u64::try_from(part.len()).unwrap_or(u64::MAX);
        self.place = match self.place {
            Place::Unknown | Place::Other => self.place,
            Place::Body(left) if left > length => Place::Body(left - length),
            Place::Body(_) => Place::RequestLine,
            Place::Chunk(left) if left > length => Place::Chunk(left - length),
            Place::Chunk(_) => Place::ChunkSize,
            _ if part.ends_with(b"\n") && self.line.is_empty() => self.after_line(part),
            place => {
                let room = LINE_BYTES_MAX.saturating_sub(self.line.len());
                self.line.extend(part.iter().take(room));
                if part.ends_with(b"\n") {
                    let line = std::mem::take(&mut self.line);
                    self.after_line(&line)
                } else {
                    place
                }
            }
        };
    }

    fn after_line(&mut self, line: &[u8]) -> Place {
        let is_cut = !line.ends_with(b"\n");
        let line = line.trim_ascii_end();
        match self.place {
            // Some clients send an empty line after a body.
            Place::RequestLine if line.is_empty() => Place::RequestLine,
            // The beginning of HTTP/2, or of a tunnel.
            Place::RequestLine if line.starts_with(b"PRI ") || line.starts_with(b"CONNECT ") => {
                Place::Other
            }
            Place::RequestLine => {
                self.next = Place::RequestLine;
                Place::Headers
            }
            Place::Headers if line.is_empty() => self.next,
            Place::Headers => {
                self.after_header(line, is_cut);
                Place::Headers
            }
            Place::ChunkSize if is_cut && !line.contains(&b';') => Place::Unknown,
            Place::ChunkSize => after_chunk_size(line),
            Place::Trailers if line.is_empty() => Place::RequestLine,
            Place::Trailers => Place::Trailers,
            _ => Place::Unknown,
        }
    }

    /// Works out what comes after the headers.
    fn after_header(&mut self, line: &[u8], is_cut: bool) {
        // Most headers are none of these.
        if !matches!(
            line.first().map(u8::to_ascii_lowercase),
            Some(b'c' | b'e' | b't' | b'u')
        ) {
            return;
        }
        let value_of = |name: &[u8]| {
            let (line_name, value) = line.split_at_checked(name.len())?;
            line_name
                .eq_ignore_ascii_case(name)
                .then(|| if is_cut { b"?" } else { value.trim_ascii() })
        };
        let is_proxy = self.reader == Reader::Proxy;
        let expects = |value: &[u8]| value.eq_ignore_ascii_case(b"100-continue");
        self.has_expect = is_proxy && value_of(b"expect:").is_some_and(expects);
        self.next = match self.next {
            Place::Other => Place::Other,
            next => match (
                value_of(b"content-length:"),
                value_of(b"transfer-encoding:"),
            ) {
                (Some(length), _) if next == Place::RequestLine => match number(length, 10) {
                    Some(0) => Place::RequestLine,
                    length => length.map_or(Place::Unknown, Place::Body),
                },
                (_, Some(coding))
                    if next != Place::Unknown && coding.eq_ignore_ascii_case(b"chunked") =>
                {
                    Place::ChunkSize
                }
                (_, Some(_)) => Place::Unknown,
                _ if is_proxy
                    && value_of(b"upgrade:").is_some_and(|it| !is_ignored_upgrade(it)) =>
                {
                    Place::Other
                }
                // Chunks count more than a length.
                _ => next,
            },
        };
    }
}

impl Reader {
    /// True for characters that are invalid in a URI, but that other servers accept. For Go, `#` is
    /// an ordinary one, because clients send no fragments.
    fn encodes(self, byte: u8) -> bool {
        let table = match self {
            Reader::Proxy => &ENCODED_FOR_PROXY,
            Reader::Api => &ENCODED_FOR_API,
        };
        table.get(usize::from(byte)) == Some(&true)
    }
}

/// Each byte of each request line is looked up in one of these.
static ENCODED_FOR_PROXY: [bool; 256] = non_ascii_and(br#""<>`"#);
static ENCODED_FOR_API: [bool; 256] = non_ascii_and(br#""<>`#\^{|}"#);

/// A table that is true for all bytes beyond ASCII, and for these symbols.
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

/// True if `Upgrade` offers HTTP/2 or TLS. A proxy declines, since it would not see later requests.
pub fn is_ignored_upgrade(protocols: &[u8]) -> bool {
    let mut names = protocols.split(|byte| *byte == b',');
    let begins = |name: &[u8], start: &[u8]| {
        name.get(..start.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(start))
    };
    names.any(|name| begins(name.trim_ascii(), b"h2") || begins(name.trim_ascii(), b"tls/"))
}

fn after_chunk_size(line: &[u8]) -> Place {
    let size = line.split(|byte| *byte == b';').next().unwrap_or_default();
    match number(size.trim_ascii(), 16) {
        Some(0) => Place::Trailers,
        // A line ends each chunk.
        Some(size) => size.checked_add(2).map_or(Place::Unknown, Place::Chunk),
        None => Place::Unknown,
    }
}

fn number(text: &[u8], radix: u32) -> Option<u64> {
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

/// Enough for the headers that say how long a request is.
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
