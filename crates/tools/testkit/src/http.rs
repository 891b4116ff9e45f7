//! A small HTTP/1.1 client that sends requests unchanged. A library would correct the malformed
//! paths and headers that some recordings send. All reads are limited.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// The answer of a server.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    /// The value of a header, whatever the case of its name.
    pub fn header(&self, name: &str) -> Option<&str> {
        let header = self
            .headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name));
        header.map(|(_, value)| value.as_str())
    }

    /// The header `X-Consul-Index`, or 0.
    pub fn index(&self) -> u64 {
        self.header("X-Consul-Index")
            .and_then(|index| index.parse().ok())
            .unwrap_or_default()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body.
    ///
    /// # Errors
    /// The status is not 200.
    pub fn good(&self) -> Result<String> {
        match self.status {
            200 => Ok(self.text()),
            status => bail!("{status} {}", self.text().trim()),
        }
    }
}

/// A persistent connection.
#[derive(Debug)]
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    /// # Errors The server does not listen.
    pub fn open(to: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT).context("connect")?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        stream.set_write_timeout(Some(READ_TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// For costly requests. An agent runs them at a low priority, so on a busy machine a second of
    /// work can take a minute.
    ///
    /// # Errors The server does not listen.
    pub fn open_for_long_work(to: SocketAddr) -> Result<Self> {
        let connection = Self::open(to)?;
        connection
            .0
            .get_ref()
            .set_read_timeout(Some(10 * READ_TIMEOUT))?;
        Ok(connection)
    }

    /// Sends a request and reads its answer.
    ///
    /// # Errors The connection ended before the whole answer arrived.
    pub fn send(&mut self, method: &str, path: &str, body: &[u8]) -> Result<Answer> {
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.1\r\nHost: t\r\nContent-Length: {length}\r\n\r\n");
        self.exchange(method, head, body)
    }

    /// Sends a GET request at once. The returned function reads its answer.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn begin_get(mut self, path: &str) -> Result<impl FnOnce() -> Result<Answer> + use<>> {
        let head = format!("GET {path} HTTP/1.1\r\nHost: t\r\n\r\n");
        self.0.get_mut().write_all(head.as_bytes())?;
        Ok(move || read_answer(&mut self.0, "GET"))
    }

    fn exchange(&mut self, method: &str, head: String, body: &[u8]) -> Result<Answer> {
        let mut request = head.into_bytes();
        request.extend_from_slice(body);
        // A server may refuse the body and answer early. Then the answer counts.
        let sent = self.0.get_mut().write_all(&request);
        let answer = read_answer(&mut self.0, method);
        if answer.is_err() {
            sent.context("send")?;
        }
        answer
    }
}

/// Sends one request on a new connection, with its headers unchanged.
///
/// # Errors The server does not listen, or the connection ended before the whole answer arrived.
pub fn request(
    to: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(String, String)],
    body: Option<&str>,
) -> Result<Answer> {
    request_within(READ_TIMEOUT, to, method, path, headers, body)
}

/// Like [`request`], for a caller that gives up once the server has been silent for `timeout`.
///
/// # Errors As [`request`], or the time has passed.
pub fn request_within(
    timeout: Duration,
    to: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(String, String)],
    body: Option<&str>,
) -> Result<Answer> {
    let path = path.replace(' ', "%20");
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    let sends_length = body.is_some() || matches!(method, "PUT" | "POST" | "PATCH");
    let body = body.unwrap_or_default();
    if sends_length {
        head.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    head.push_str("\r\n");
    let mut connection = Connection::open(to)?;
    connection.0.get_ref().set_read_timeout(Some(timeout))?;
    connection.exchange(method, head, body.as_bytes())
}

fn read_answer(reader: &mut impl BufRead, method: &str) -> Result<Answer> {
    loop {
        let mut answer = read_head(reader)?;
        if answer.status == CONTINUE {
            continue;
        }
        if method != "HEAD" && !matches!(answer.status, 204 | 304) {
            answer.body = read_body(reader, &answer)?;
        }
        return Ok(answer);
    }
}

fn read_head(reader: &mut impl BufRead) -> Result<Answer> {
    let first = read_line(reader)?;
    let status = first
        .strip_prefix("HTTP/1.")
        .and_then(|rest| rest.split(' ').nth(1));
    let status = status.and_then(|status| status.parse().ok());
    let status = status.with_context(|| format!("not an answer of HTTP: {first:?}"))?;
    let mut headers = Vec::new();
    loop {
        let line = read_line(reader)?;
        if line.is_empty() {
            return Ok(Answer {
                status,
                headers,
                body: Vec::new(),
            });
        }
        let (name, value) = line.split_once(':').context("a header without a colon")?;
        headers.push((name.to_owned(), value.trim().to_owned()));
        if headers.len() > HEADERS_MAX {
            bail!("more than {HEADERS_MAX} headers");
        }
    }
}

fn read_body(reader: &mut impl BufRead, head: &Answer) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    if head
        .header("Transfer-Encoding")
        .is_some_and(|value| value.eq_ignore_ascii_case("chunked"))
    {
        loop {
            let line = read_line(reader)?;
            let size = line.split(';').next().unwrap_or_default().trim();
            let size = u64::from_str_radix(size, 16).with_context(|| format!("chunk {line:?}"))?;
            read_exactly(reader, size, &mut body)?;
            read_line(reader)?;
            if size == 0 {
                return Ok(body);
            }
        }
    }
    if let Some(length) = head.header("Content-Length") {
        read_exactly(reader, length.parse().context("Content-Length")?, &mut body)?;
    } else {
        reader.take(BODY_BYTES_MAX).read_to_end(&mut body)?;
    }
    Ok(body)
}

fn read_exactly(reader: &mut impl BufRead, bytes: u64, body: &mut Vec<u8>) -> Result<()> {
    let already = u64::try_from(body.len())?;
    if already.saturating_add(bytes) > BODY_BYTES_MAX {
        bail!("a body of more than {BODY_BYTES_MAX} bytes");
    }
    let read = reader.take(bytes).read_to_end(body)?;
    if u64::try_from(read)? < bytes {
        bail!(
            "the body ended {} bytes early",
            bytes - u64::try_from(read)?
        );
    }
    Ok(())
}

fn read_line(reader: &mut impl BufRead) -> Result<String> {
    let mut line = Vec::new();
    reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if line.pop() != Some(b'\n') {
        bail!("the connection ended without an answer");
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}

const CONTINUE: u16 = 100;
/// The agent is on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a test waits for anything.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest recorded body is under 100 KB.
const BODY_BYTES_MAX: u64 = 16 << 20;
/// A longer header line is an error of the server.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Several times as many as any server sends.
const HEADERS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(u16, String)> {
        let answer = read_answer(&mut BufReader::new(text.as_bytes()), "GET")?;
        Ok((answer.status, String::from_utf8(answer.body)?))
    }

    #[test]
    fn bodies_are_read_by_length_in_chunks_and_to_the_end() {
        for text in [
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabcd",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\nabc",
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nab\r\n1;x\r\nc\r\n0\r\n\r\n",
        ] {
            assert_eq!(read(text).unwrap(), (200, "abc".to_owned()), "{text}");
        }
    }

    #[test]
    fn an_answer_cut_short_is_an_error() {
        for text in [
            "",
            "HTTP/1.1 200",
            "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab",
            "x\r\n",
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_break_the_reader(text in "(HTTP/1.1 200|\r\n|Content-Length: |[0-9]|:)*") {
            let _ = read(&text);
        }
    }
}
