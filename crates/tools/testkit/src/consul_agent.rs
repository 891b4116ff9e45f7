//! The side of a Consul client agent on the server port: yamux, and calls in MessagePack. It shares
//! no code with the server, and leaves each frame to the test.
//!
//! Source: the specification of yamux, and recordings of Consul 1.8.7.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use anyhow::{Context as _, Result, bail, ensure};
use rmp::{Marker, decode, encode};
use serde_json::{Value, json};

const DATA: u8 = 0;
const WINDOW_UPDATE: u8 = 1;
const PING: u8 = 2;
const SYN: u16 = 1;
const ACK: u16 = 2;
const FIN: u16 = 4;
const RST: u16 = 8;
const FIRST_WINDOW_BYTES: u32 = 256 << 10;
/// Go opens no new stream while this many are unacknowledged.
const UNACKNOWLEDGED_MAX: usize = 256;

/// The reply of a call, or the text of its error.
pub type CallResult = Result<Value, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(u32);

pub struct ConsulAgent<S> {
    socket: S,
    streams: BTreeMap<StreamId, Stream>,
    unacknowledged: usize,
}

#[derive(Default)]
struct Stream {
    received: Vec<u8>,
    /// The bytes that have arrived since the last update of the window.
    consumed_bytes: u32,
    send_window_bytes: u32,
    is_closed: bool,
}

impl<S: Read + Write> ConsulAgent<S> {
    /// Begins yamux on a connection, after TLS if there is any.
    pub fn new(mut socket: S) -> Result<Self> {
        socket.write_all(&[4])?;
        Ok(ConsulAgent {
            socket,
            streams: BTreeMap::new(),
            unacknowledged: 0,
        })
    }

    /// One call in a new stream.
    pub fn call(&mut self, method: &str, arguments: &Value) -> Result<CallResult> {
        let stream = self.open()?;
        self.send(stream, method, arguments)?;
        self.reply(stream)
    }

    pub fn open(&mut self) -> Result<StreamId> {
        while self.unacknowledged >= UNACKNOWLEDGED_MAX {
            self.receive_frame()?;
        }
        let id = StreamId(u32::try_from(self.streams.len() * 2 + 1)?);
        self.streams.insert(
            id,
            Stream {
                send_window_bytes: FIRST_WINDOW_BYTES,
                ..Stream::default()
            },
        );
        self.unacknowledged += 1;
        self.send_frame(WINDOW_UPDATE, SYN, id, 0, &[]).map(|()| id)
    }

    pub fn send(&mut self, id: StreamId, method: &str, arguments: &Value) -> Result<()> {
        self.send_bytes(id, &pack_call(method, arguments)?)
    }

    pub fn send_bytes(&mut self, id: StreamId, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let stream = self.stream(id)?;
            let length = stream.send_window_bytes.min(u32::try_from(bytes.len())?);
            stream.send_window_bytes -= length;
            match bytes.split_off(..length as usize).unwrap_or_default() {
                [] => self.receive_frame()?,
                part => self.send_frame(DATA, 0, id, length, part)?,
            }
        }
        Ok(())
    }

    /// Reads the next reply of a stream. Only this stream gets more window meanwhile.
    pub fn reply(&mut self, id: StreamId) -> Result<CallResult> {
        self.reply_with_bytes(id).map(|(result, _)| result)
    }

    /// The same, with the reply as it has arrived.
    pub fn reply_with_bytes(&mut self, id: StreamId) -> Result<(CallResult, Vec<u8>)> {
        loop {
            let received = &mut self.stream(id)?.received;
            let mut rest = &received[..];
            if let Ok(result) = unpack_reply(&mut rest) {
                let rest = rest.to_vec();
                received.truncate(received.len() - rest.len());
                return Ok((result, std::mem::replace(received, rest)));
            }
            self.receive_more(id)?;
        }
    }

    /// Reads a reply that is known in advance, which is much faster than decoding it.
    pub fn expect_bytes(&mut self, id: StreamId, expected: &[u8]) -> Result<()> {
        while self.stream(id)?.received.len() < expected.len() {
            self.receive_more(id)?;
        }
        let received = std::mem::take(&mut self.stream(id)?.received);
        ensure!(
            received == expected,
            "the reply differs from the expected one"
        );
        Ok(())
    }

    fn receive_more(&mut self, id: StreamId) -> Result<()> {
        let stream = self.stream(id)?;
        ensure!(!stream.is_closed, "the server has closed the stream");
        if stream.consumed_bytes >= FIRST_WINDOW_BYTES / 2 {
            let bytes = std::mem::take(&mut stream.consumed_bytes);
            self.send_frame(WINDOW_UPDATE, 0, id, bytes, &[])?;
        }
        self.receive_frame()
    }

    /// Closes this side of a stream.
    pub fn close(&mut self, id: StreamId) -> Result<()> {
        self.send_frame(WINDOW_UPDATE, FIN, id, 0, &[])
    }

    /// Reads frames until the server closes its side of a stream.
    pub fn await_close(&mut self, id: StreamId) -> Result<()> {
        while !self.stream(id)?.is_closed {
            self.receive_frame()?;
        }
        Ok(())
    }

    fn stream(&mut self, id: StreamId) -> Result<&mut Stream> {
        self.streams
            .get_mut(&id)
            .with_context(|| format!("{id:?} was never opened"))
    }

    fn send_frame(
        &mut self,
        kind: u8,
        flags: u16,
        id: StreamId,
        length: u32,
        body: &[u8],
    ) -> Result<()> {
        let id = id.0.to_be_bytes();
        let length = length.to_be_bytes();
        self.socket
            .write_all(&[&[0, kind], &flags.to_be_bytes()[..], &id, &length, body].concat())?;
        Ok(self.socket.flush()?)
    }

    fn receive_frame(&mut self) -> Result<()> {
        let [_, kind, high, low] = take(&mut self.socket)?;
        let flags = u16::from_be_bytes([high, low]);
        let id = StreamId(u32::from_be_bytes(take(&mut self.socket)?));
        let length = u32::from_be_bytes(take(&mut self.socket)?);
        match kind {
            DATA => {
                let mut body = vec![0; length as usize];
                self.socket.read_exact(&mut body)?;
                let stream = self.stream(id)?;
                stream.received.append(&mut body);
                stream.consumed_bytes += length;
            }
            WINDOW_UPDATE => self.stream(id)?.send_window_bytes += length,
            PING => return self.send_frame(PING, ACK, id, length, &[]),
            _ => bail!("the server has ended the connection"),
        }
        self.unacknowledged -= usize::from(flags & ACK != 0);
        self.stream(id)?.is_closed |= flags & (FIN | RST) != 0;
        Ok(())
    }
}

/// The header and the arguments of a call.
pub fn pack_call(method: &str, arguments: &Value) -> Result<Vec<u8>> {
    Ok([
        pack(&json!({"ServiceMethod": method, "Seq": 1}))?,
        pack(arguments)?,
    ]
    .concat())
}

pub fn unpack_reply(input: &mut &[u8]) -> Result<CallResult> {
    let header = unpack(input)?;
    let reply = unpack(input)?;
    Ok(
        match header["Error"].as_str().context("a header without Error")? {
            "" => Ok(reply),
            error => Err(error.to_owned()),
        },
    )
}

pub fn pack(value: &Value) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    match value {
        Value::Null => encode::write_nil(&mut out)?,
        Value::Bool(flag) => encode::write_bool(&mut out, *flag)?,
        Value::Number(number) => {
            encode::write_sint(&mut out, number.as_i64().context("only integers are sent")?)?;
        }
        Value::String(text) => encode::write_str(&mut out, text)?,
        Value::Array(items) => {
            encode::write_array_len(&mut out, items.len().try_into()?)?;
            for item in items {
                out.append(&mut pack(item)?);
            }
        }
        Value::Object(fields) => {
            encode::write_map_len(&mut out, fields.len().try_into()?)?;
            for (name, field) in fields {
                encode::write_str(&mut out, name)?;
                out.append(&mut pack(field)?);
            }
        }
    }
    Ok(out)
}

/// Reads one value. Bytes that are not UTF-8 become U+FFFD.
pub fn unpack(input: &mut &[u8]) -> Result<Value> {
    Ok(
        match Marker::from_u8(*input.first().context("the value is incomplete")?) {
            Marker::Null => decode::read_nil(input).map(|()| Value::Null)?,
            Marker::True | Marker::False => decode::read_bool(input)?.into(),
            Marker::F64 => decode::read_f64(input)?.into(),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let length = decode::read_str_len(input)? as usize;
                let bytes = input
                    .split_off(..length)
                    .context("the string is incomplete")?;
                String::from_utf8_lossy(bytes).into()
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                (0..decode::read_array_len(input)?)
                    .map(|_| unpack(input))
                    .collect::<Result<_>>()?
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                let mut fields = serde_json::Map::new();
                for _ in 0..decode::read_map_len(input)? {
                    let Value::String(name) = unpack(input)? else {
                        bail!("a key is not a string")
                    };
                    fields.insert(name, unpack(input)?);
                }
                fields.into()
            }
            _ => decode::read_int::<i64, _>(input)?.into(),
        },
    )
}

fn take(socket: &mut impl Read) -> Result<[u8; 4]> {
    let mut bytes = [0; 4];
    socket.read_exact(&mut bytes)?;
    Ok(bytes)
}
