//! Encodes and decodes the gossip (SWIM) messages that travel in UDP packets: probes, and claims
//! about the liveness of a node.
//!
//! A message is one type byte followed by a MessagePack map, with the field names that Consul's
//! gossip library, memberlist, uses. `Writer::map` takes the number of fields that follow.
//! `Reader::record` calls a closure for each field, so a field that is missing keeps its default
//! value. An incarnation is a counter that a node raises to refute a claim that it is suspect or
//! dead.

use std::net::{IpAddr, SocketAddr};

use super::msgpack::{Reader, Writer};
use super::{WireError, tag};

// The type byte of each message.
pub(super) const PING: u8 = 0;
const INDIRECT_PING: u8 = 1;
pub(super) const ACK: u8 = 2;
const SUSPECT: u8 = 3;
const ALIVE: u8 = 4;
const DEAD: u8 = 5;
const NACK: u8 = 11;

/// A single gossip message. A UDP packet contains one or more of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    Ping(Ping<'a>),
    /// Asks the receiver to ping a third node on behalf of the sender.
    IndirectPing(IndirectPing<'a>),
    /// Answers the ping with the given sequence number. In a direct ack, the payload is the
    /// sender's network coordinate.
    Ack(u32, &'a [u8]),
    /// Reports that the target of an indirect ping has not answered.
    Nack(u32),
    Suspect(Accusation<'a>),
    Alive(Alive<'a>),
    Dead(Accusation<'a>),
    /// An encoded message of serf's layer, which [`super::serf`] decodes.
    User(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ping<'a> {
    pub sequence: u32,
    /// The name of the node that the ping is for. If it is empty, any node at the address answers.
    pub node: &'a str,
    /// The address to send the ack to. If it is `None`, the ack goes to the sender of the packet.
    pub source: Option<SocketAddr>,
    pub source_node: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndirectPing<'a> {
    /// The ping to forward, whose `node` is the name of the node to probe.
    pub ping: Ping<'a>,
    pub target: SocketAddr,
    pub wants_nack: bool,
}

/// The claim by the node `from` that `node` is suspect or dead. A node that declares itself dead
/// has left the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accusation<'a> {
    pub incarnation: u32,
    pub node: &'a str,
    pub from: &'a str,
}

/// The claim that a node is alive, with the address, tags and versions that the node advertises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alive<'a> {
    pub incarnation: u32,
    pub node: &'a str,
    pub address: SocketAddr,
    /// The node's tags, encoded.
    pub meta: &'a [u8],
    pub versions: Versions,
}

/// The protocol versions of a node: the minimum, maximum and current version for memberlist,
/// followed by the same three for serf.
pub type Versions = [u8; 6];

impl<'a> Message<'a> {
    /// Decodes one message of a packet.
    ///
    /// # Errors
    /// Fails if the bytes are malformed, or have a type that is not valid in a packet.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, WireError> {
        let (&kind, rest) = bytes.split_first().ok_or(WireError::Truncated)?;
        let reader = &mut Reader::new(rest);
        Ok(match kind {
            PING => Message::Ping(Ping::read(reader)?),
            INDIRECT_PING => Message::IndirectPing(IndirectPing::read(reader)?),
            ACK => {
                // `sequence` and `read_payload` each consume the whole map, so `sequence` gets a
                // clone of the reader.
                let sequence = sequence(&mut reader.clone())?;
                Message::Ack(sequence, read_payload(reader)?)
            }
            NACK => Message::Nack(sequence(reader)?),
            SUSPECT => Message::Suspect(Accusation::read(reader)?),
            ALIVE => {
                let (alive, _state) = Alive::read(reader)?;
                Message::Alive(alive)
            }
            DEAD => Message::Dead(Accusation::read(reader)?),
            tag::USER => Message::User(rest),
            _ => return Err(WireError::UnknownType(kind)),
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        match self {
            Message::Ping(ping) => ping.write(&mut out),
            Message::IndirectPing(request) => request.write(&mut out),
            Message::Ack(sequence, payload) => write_ack(*sequence, payload, &mut out),
            Message::Nack(sequence) => {
                out.push(NACK);
                Writer::new(&mut out)
                    .map(1)
                    .text("SeqNo")
                    .unsigned(*sequence);
            }
            Message::Suspect(accusation) => accusation.write(SUSPECT, &mut out),
            Message::Dead(accusation) => accusation.write(DEAD, &mut out),
            Message::Alive(alive) => {
                out.push(ALIVE);
                let state = None; // Only a push/pull message has a state field.
                alive.write(&mut out, state);
            }
            Message::User(bytes) => {
                out.push(tag::USER);
                out.extend_from_slice(bytes);
            }
        }
        out
    }
}

impl<'a> Ping<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut ping = Ping {
            sequence: 0,
            node: "",
            source: None,
            source_node: "",
        };
        let mut ip = None;
        let mut port = 0;
        reader.record(|key, value| {
            match key {
                "SeqNo" => ping.sequence = value.unsigned()?,
                "Node" => ping.node = value.text()?,
                "SourceAddr" => ip = optional_ip(value.bytes()?)?,
                "SourcePort" => port = value.unsigned()?,
                "SourceNode" => ping.source_node = value.text()?,
                _ => value.skip()?,
            }
            Ok(())
        })?;
        if let Some(ip) = ip
            && port != 0
        {
            ping.source = Some(SocketAddr::new(ip, port));
        }
        Ok(ping)
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(PING);
        let writer = &mut Writer::new(out);
        writer.map(2 + self.source_fields());
        writer.text("Node").text(self.node);
        writer.text("SeqNo").unsigned(self.sequence);
        self.write_source(writer);
    }

    /// Returns the number of map entries that `write_source` writes.
    fn source_fields(&self) -> usize {
        let address_and_port = if self.source.is_some() { 2 } else { 0 };
        let node_name = usize::from(!self.source_node.is_empty());
        address_and_port + node_name
    }

    /// Writes the fields that describe the sender, in the alphabetical order of their names.
    fn write_source(&self, writer: &mut Writer<'_>) {
        if let Some(source) = self.source {
            write_ip(writer.text("SourceAddr"), source.ip());
        }
        if !self.source_node.is_empty() {
            writer.text("SourceNode").text(self.source_node);
        }
        if let Some(source) = self.source {
            writer.text("SourcePort").unsigned(source.port());
        }
    }
}

impl<'a> IndirectPing<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        // The map has the fields of a ping and three more, so it is read twice.
        let ping = Ping::read(&mut reader.clone())?;
        let mut ip = None;
        let mut port = 0;
        let mut wants_nack = false;
        reader.record(|key, value| {
            match key {
                "Target" => ip = optional_ip(value.bytes()?)?,
                "Port" => port = value.unsigned()?,
                "Nack" => wants_nack = value.boolean()?,
                _ => value.skip()?,
            }
            Ok(())
        })?;
        let ip = ip.ok_or(WireError::Malformed("an indirect ping has no target"))?;
        Ok(IndirectPing {
            ping,
            target: SocketAddr::new(ip, port),
            wants_nack,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(INDIRECT_PING);
        let writer = &mut Writer::new(out);
        writer.map(5 + self.ping.source_fields());
        writer.text("Nack").boolean(self.wants_nack);
        writer.text("Node").text(self.ping.node);
        writer.text("Port").unsigned(self.target.port());
        writer.text("SeqNo").unsigned(self.ping.sequence);
        self.ping.write_source(writer);
        write_ip(writer.text("Target"), self.target.ip());
    }
}

impl<'a> Accusation<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut accusation = Accusation {
            incarnation: 0,
            node: "",
            from: "",
        };
        reader.record(|key, value| {
            match key {
                "Incarnation" => accusation.incarnation = value.unsigned()?,
                "Node" => accusation.node = value.text()?,
                "From" => accusation.from = value.text()?,
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(accusation)
    }

    fn write(&self, kind: u8, out: &mut Vec<u8>) {
        out.push(kind);
        let writer = &mut Writer::new(out);
        writer.map(3);
        writer.text("From").text(self.from);
        writer.text("Incarnation").unsigned(self.incarnation);
        writer.text("Node").text(self.node);
    }
}

impl<'a> Alive<'a> {
    /// Reads a node from an alive message or from a push/pull message. The second value is the code
    /// of the node's state, where 0 means alive. Only push/pull messages have that field, so the
    /// code is 0 for an alive message.
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<(Self, u8), WireError> {
        let mut incarnation = 0;
        let mut node = "";
        let mut meta = &[][..];
        let mut state = 0;
        let mut ip = None;
        let mut port = 0;
        let mut versions = Versions::default();
        reader.record(|key, value| {
            match key {
                "Incarnation" => incarnation = value.unsigned()?,
                "Node" | "Name" => node = value.text()?,
                "Addr" => ip = optional_ip(value.bytes()?)?,
                "Port" => port = value.unsigned()?,
                "Meta" => meta = value.bytes()?,
                "State" => state = value.unsigned()?,
                // `Vsn` holds six protocol version numbers. With any other count they all become
                // zero, which makes the module `liveness` ignore this node.
                "Vsn" => versions = value.bytes()?.try_into().unwrap_or_default(),
                _ => value.skip()?,
            }
            Ok(())
        })?;
        let ip = ip.ok_or(WireError::Malformed("a node has no address"))?;
        let address = SocketAddr::new(ip, port);
        let alive = Alive {
            incarnation,
            node,
            address,
            meta,
            versions,
        };
        Ok((alive, state))
    }

    /// Writes a node for an alive message, or for a push/pull message if `state` is given.
    pub(super) fn write(&self, out: &mut Vec<u8>, state: Option<u8>) {
        let is_push_pull = state.is_some();
        let (field_count, name_key) = if is_push_pull {
            (7, "Name")
        } else {
            (6, "Node")
        };
        let writer = &mut Writer::new(out);
        writer.map(field_count);
        write_ip(writer.text("Addr"), self.address.ip());
        writer.text("Incarnation").unsigned(self.incarnation);
        writer.text("Meta").bytes(self.meta);
        writer.text(name_key).text(self.node);
        writer.text("Port").unsigned(self.address.port());
        if let Some(state) = state {
            writer.text("State").unsigned(state);
        }
        writer.text("Vsn").bytes(&self.versions);
    }
}

fn write_ack(sequence: u32, payload: &[u8], out: &mut Vec<u8>) {
    out.push(ACK);
    let writer = &mut Writer::new(out);
    writer.map(2);
    if payload.is_empty() {
        writer.text("Payload").nil();
    } else {
        writer.text("Payload").bytes(payload);
    }
    writer.text("SeqNo").unsigned(sequence);
}

/// Returns true if an encoded message is a ping.
pub fn is_ping(bytes: &[u8]) -> bool {
    bytes.first() == Some(&PING)
}

/// Reads the sequence number of a message, and skips all other fields.
pub(super) fn sequence(reader: &mut Reader<'_>) -> Result<u32, WireError> {
    let mut sequence = 0;
    reader.record(|key, value| {
        match key {
            "SeqNo" => sequence = value.unsigned()?,
            _ => value.skip()?,
        }
        Ok(())
    })?;
    Ok(sequence)
}

/// Reads the field `Payload` of an ack, and skips all others.
fn read_payload<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    let mut payload = &[][..];
    reader.record(|key, value| {
        match key {
            "Payload" => payload = value.bytes()?,
            _ => value.skip()?,
        }
        Ok(())
    })?;
    Ok(payload)
}

/// Decodes an IP address of 4 or 16 bytes. Returns `None` if `bytes` is empty.
pub(super) fn optional_ip(bytes: &[u8]) -> Result<Option<IpAddr>, WireError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let ip = if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        IpAddr::from(octets)
    } else if let Ok(octets) = <[u8; 16]>::try_from(bytes) {
        IpAddr::from(octets)
    } else {
        return Err(WireError::Malformed("an address has 4 or 16 bytes"));
    };
    Ok(Some(ip.to_canonical()))
}

fn write_ip(writer: &mut Writer<'_>, ip: IpAddr) {
    match ip {
        IpAddr::V4(ip) => writer.bytes(&ip.octets()),
        IpAddr::V6(ip) => writer.bytes(&ip.octets()),
    };
}
