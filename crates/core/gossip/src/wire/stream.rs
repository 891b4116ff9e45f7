//! The messages of a TCP connection. Each connection carries one request and at most one answer.
//!
//! A message is a type byte, followed by MessagePack values and sometimes by raw bytes. The raw
//! "user" bytes belong to serf, the protocol layer above this one. In a push/pull exchange, two
//! nodes send each other their whole member lists.

use super::message::{ACK, Alive, Message, PING, Ping, sequence};
use super::msgpack::{Reader, Writer};
use super::{WireError, tag};

/// The maximum size of a message's header. A valid header, which consists of the label, the type
/// and the first record of a push/pull message, takes only about 300 bytes.
const HEADER_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamMessage<'a> {
    /// A node's whole state. Both sides of a push/pull exchange send one.
    PushPull(PushPull<'a>),
    Ping(Ping<'a>),
    /// The answer to the ping with this sequence number.
    Ack(u32),
    /// An encoded message of serf's layer, which [`super::serf`] decodes.
    User(&'a [u8]),
    /// The reason why a request was refused, as worded by the agent that refused it.
    Error(&'a str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushPull<'a> {
    pub is_join: bool,
    pub nodes: Vec<NodeState<'a>>,
    /// The state of serf's layer, encoded as a [`super::serf::SerfState`].
    pub user_state: &'a [u8],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState<'a> {
    pub node: Alive<'a>,
    pub state: State,
}

/// The liveness of a node, as another node sees it. A variant's position is its code on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Alive,
    Suspect,
    Dead,
    Left,
}

impl<'a> StreamMessage<'a> {
    /// Decodes the content of a TCP request or reply.
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or have a type that is not valid on a TCP connection.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, WireError> {
        let (&kind, rest) = bytes.split_first().ok_or(WireError::Truncated)?;
        let reader = &mut Reader::new(rest);
        Ok(match kind {
            PING => StreamMessage::Ping(Ping::read(reader)?),
            ACK => StreamMessage::Ack(sequence(reader)?),
            tag::PUSH_PULL => StreamMessage::PushPull(PushPull::read(reader)?),
            tag::USER => {
                let len = Header::read(reader)?.user_bytes;
                StreamMessage::User(reader.take(len)?)
            }
            tag::ERROR => StreamMessage::Error(read_error_text(reader)?),
            _ => return Err(WireError::UnknownType(kind)),
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        match self {
            StreamMessage::Ping(ping) => Message::Ping(*ping).encode(),
            StreamMessage::Ack(sequence) => Message::Ack(*sequence, &[]).encode(),
            StreamMessage::PushPull(exchange) => exchange.encode(),
            StreamMessage::User(bytes) => {
                let mut out = vec![tag::USER];
                Writer::new(&mut out)
                    .map(1)
                    .text("UserMsgLen")
                    .unsigned(bytes.len() as u64);
                out.extend_from_slice(bytes);
                out
            }
            StreamMessage::Error(text) => {
                let mut out = vec![tag::ERROR];
                Writer::new(&mut out).map(1).text("Error").text(text);
                out
            }
        }
    }
}

fn read_error_text<'a>(reader: &mut Reader<'a>) -> Result<&'a str, WireError> {
    let mut text = "";
    reader.record(|key, value| {
        match key {
            "Error" => text = value.text()?,
            _ => value.skip()?,
        }
        Ok(())
    })?;
    Ok(text)
}

impl<'a> PushPull<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let header = Header::read(reader)?;
        if header.node_count > NODES_MAX {
            return Err(WireError::Malformed("too many nodes"));
        }
        let mut nodes = Vec::new();
        for _ in 0..header.node_count {
            let (node, state_code) = Alive::read(reader)?;
            let state = match state_code {
                0 => State::Alive,
                1 => State::Suspect,
                2 => State::Dead,
                3 => State::Left,
                _ => return Err(WireError::Malformed("unknown state of a node")),
            };
            nodes.push(NodeState { node, state });
        }
        let user_state = reader.take(header.user_bytes)?;
        Ok(PushPull {
            is_join: header.is_join,
            nodes,
            user_state,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![tag::PUSH_PULL];
        let writer = &mut Writer::new(&mut out);
        writer.map(3).text("Join").boolean(self.is_join);
        writer.text("Nodes").unsigned(self.nodes.len() as u64);
        writer
            .text("UserStateLen")
            .unsigned(self.user_state.len() as u64);
        for NodeState { node, state } in &self.nodes {
            node.write(&mut out, Some(*state as u8));
        }
        out.extend_from_slice(self.user_state);
        out
    }
}

/// The maximum number of nodes in a pool. This is several times the size of the largest pool that
/// memberlist's authors report.
pub const NODES_MAX: usize = 1 << 16;

/// The first record of a push/pull or user message, which says how much data follows it.
#[derive(Default)]
struct Header {
    is_join: bool,
    node_count: usize,
    /// The length of the payload that follows the message's MessagePack values. The payload belongs
    /// to serf, the protocol layer above this one.
    user_bytes: usize,
}

impl Header {
    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let mut header = Header::default();
        reader.record(|key, value| {
            match key {
                "Join" => header.is_join = value.boolean()?,
                "Nodes" => header.node_count = value.unsigned()?,
                "UserStateLen" | "UserMsgLen" => header.user_bytes = value.unsigned()?,
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(header)
    }
}

/// Finds the end of a TCP message whose bytes arrive in pieces. A message has no length prefix, so
/// its end can only be found by parsing its content.
///
/// Apart from the message's short header, each byte is parsed only once. So a sender cannot make
/// the search expensive by sending small pieces.
#[derive(Debug, Default)]
pub struct MessageEnd {
    /// The number of bytes at the start of the TCP message that have already been parsed. Parsing
    /// resumes here when more bytes arrive. This stays 0 until the whole header has been read.
    position: usize,
    /// How many more MessagePack values must be parsed to reach the end of the message. An array or
    /// map counts as one value until its header has been read, and then its elements are added.
    pending_values: usize,
    /// The number of opaque bytes that end the message, after its MessagePack values: serf's data,
    /// or the ciphertext of an encrypted message.
    tail_bytes: usize,
}

impl MessageEnd {
    /// Returns the length of the message once `bytes` contains all of it. If the result is `None`,
    /// call this function again after appending more data to the same bytes.
    ///
    /// # Errors
    /// Fails if `bytes` is not the start of a valid message.
    pub fn find(&mut self, bytes: &[u8]) -> Result<Option<usize>, WireError> {
        match self.advance(bytes) {
            Ok(()) => Ok(Some(self.position)),
            Err(WireError::Truncated) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Continues to parse the TCP message in `bytes` from where the last call stopped, in order to
    /// find its end. On success, `self.position` is the length of the message. Fails with
    /// `Truncated` if more bytes are needed.
    fn advance(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let has_read_header = self.position > 0;
        if !has_read_header {
            self.begin(bytes)?;
        }
        let rest = bytes.get(self.position..).unwrap_or_default();
        let mut reader = Reader::new(rest);
        while self.pending_values > 0 {
            self.pending_values = reader.skip_head(self.pending_values)?;
            self.position = bytes.len() - reader.rest().len();
        }
        reader.take(self.tail_bytes)?;
        self.position += self.tail_bytes;
        // Reset the count of trailing bytes, so that another call does not skip them a second time.
        self.tail_bytes = 0;
        Ok(())
    }

    /// Reads the header of the message, and refuses one that is longer than `HEADER_BYTES_MAX`.
    fn begin(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let Some(longest_header) = bytes.get(..HEADER_BYTES_MAX) else {
            // The rest of the header may still arrive, so `Truncated` is passed on.
            return self.read_header(bytes);
        };
        match self.read_header(longest_header) {
            // The header does not end within its limit, so waiting for more bytes would not help.
            Err(WireError::Truncated) => Err(WireError::Malformed("the first record is too long")),
            result => result,
        }
    }

    /// Reads the start of a message, and records how many values and raw bytes must follow.
    fn read_header(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        let mut reader = Reader::new(bytes);
        if bytes.first() == Some(&tag::LABEL) {
            // Skip the pool's label: its type byte, one byte of length, and its text.
            let type_and_len = reader.take(2)?;
            let label_len = type_and_len.last().copied().unwrap_or_default();
            reader.take(label_len.into())?;
        }
        match reader.take(1)? {
            [tag::ENCRYPTED] => {
                // The length of the ciphertext follows, as four big-endian bytes.
                let len_bytes = reader.take(4)?;
                self.tail_bytes = len_bytes
                    .iter()
                    .fold(0, |len, byte| len * 256 + usize::from(*byte));
            }
            [tag::PUSH_PULL | tag::USER] => {
                let header = Header::read(&mut reader)?;
                self.pending_values = header.node_count;
                self.tail_bytes = header.user_bytes;
            }
            [PING | ACK | tag::ERROR | tag::COMPRESSED] => self.pending_values = 1,
            other => return Err(WireError::UnknownType(other.first().copied().unwrap_or(0))),
        }
        self.position = bytes.len() - reader.rest().len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_searched_only_in_new_bytes() {
        let mut endless = vec![PING, 0xdd, 0xff, 0xff, 0xff, 0xff];
        let mut end = MessageEnd::default();
        while endless.len() < 1000 {
            endless.push(0xc0);
            assert_eq!(end.find(&endless), Ok(None));
            assert_eq!(end.position, endless.len());
        }
    }

    #[test]
    fn an_endless_first_record_is_refused() {
        let mut endless = vec![tag::PUSH_PULL, 0xdf, 0xff, 0xff, 0xff, 0xff];
        endless.resize(HEADER_BYTES_MAX - 1, 0xc0);
        assert_eq!(MessageEnd::default().find(&endless), Ok(None));
        endless.push(0xc0);
        assert!(matches!(
            MessageEnd::default().find(&endless),
            Err(WireError::Malformed(_))
        ));
    }
}
