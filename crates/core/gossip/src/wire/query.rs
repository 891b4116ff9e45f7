//! Encodes and decodes Serf's queries and their responses. A query is a question that spreads to
//! all members by gossip, and that each member answers to the asker.
//!
//! Only the payloads of queries that list, install, use or remove gossip keys are decoded. Such a
//! payload has the same layout as the message around it: a type byte, then a MessagePack map.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::WireError;
use super::message::optional_ip;
use super::msgpack::{Reader, Writer};
use super::serf::{LamportTime, QUERY, QUERY_RESPONSE, RELAY};
use crate::keyring::KeyAction;

/// The name of the query for each action on gossip keys.
const QUERY_NAMES: [(KeyAction, &str); 4] = [
    (KeyAction::List, "_serf_list-keys"),
    (KeyAction::Install, "_serf_install-key"),
    (KeyAction::Use, "_serf_use-key"),
    (KeyAction::Remove, "_serf_remove-key"),
];
/// The type byte at the start of an encoded `KeyRequest`.
const KEY_REQUEST: u8 = 7;
/// The type byte at the start of an encoded `KeyAnswer`.
const KEY_RESPONSE: u8 = 8;
/// The query flag which tells receivers not to rebroadcast the query.
const NO_BROADCAST: u32 = 2;

/// How long the sender of a key request waits for answers.
pub const KEY_QUERY_TIME_MAX: Duration = Duration::from_secs(5);

/// A query whose payload has not been decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryMessage<'a> {
    pub asker: QueryOrigin,
    /// False if the sender has asked that the query is not rebroadcast.
    pub allows_rebroadcast: bool,
    /// True if the query is meant for only some of the members.
    pub has_filters: bool,
    pub name: &'a str,
    pub payload: &'a [u8],
}

/// Identifies a query, and says where and how its answers must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueryOrigin {
    pub(crate) time: LamportTime,
    pub(crate) id: u32,
    pub(crate) address: Option<SocketAddr>,
    /// The number of other members that each relay a copy of the answer, in case it gets lost.
    pub(crate) relay_factor: u8,
}

/// One member's response to a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryResponse<'a> {
    /// The id of the query that is answered.
    pub id: u32,
    /// The name of the member that answers.
    pub from: &'a str,
    pub payload: &'a [u8],
}

/// The payload of a query that asks all members to list or change their gossip keys.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRequest {
    pub action: KeyAction,
    /// The key to install, use or remove. It is empty for `KeyAction::List`.
    pub key: Vec<u8>,
}

/// The debug output omits the key, because it is secret.
impl fmt::Debug for KeyRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.action, f)
    }
}

/// One member's answer to a `KeyRequest`. Keys are encoded in base64.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyAnswer {
    /// The error message, or `None` if the request succeeded.
    pub failure: Option<String>,
    pub keys: Vec<String>,
    pub primary_key: String,
}

/// The debug output omits the keys, because they are secret.
impl fmt::Debug for KeyAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.failure, f)
    }
}

impl<'a> QueryMessage<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut asker = QueryOrigin {
            time: 0,
            id: 0,
            address: None,
            relay_factor: 0,
        };
        let mut ip = None;
        let mut port = 0;
        let mut flags = 0u32;
        let mut filter_count = 0;
        let mut name = "";
        let mut payload: &[u8] = &[];
        reader.record(|key, value| {
            match key {
                "LTime" => asker.time = value.unsigned()?,
                "ID" => asker.id = value.unsigned()?,
                "RelayFactor" => asker.relay_factor = value.unsigned()?,
                "Addr" => ip = optional_ip(value.bytes()?)?,
                "Port" => port = value.unsigned()?,
                "Flags" => flags = value.unsigned()?,
                "Name" => name = value.text()?,
                "Payload" => payload = value.bytes()?,
                "Filters" => {
                    filter_count = value.array()?;
                    for _ in 0..filter_count {
                        value.skip()?;
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;
        asker.address = ip.map(|ip| SocketAddr::new(ip, port));
        let allows_rebroadcast = flags & NO_BROADCAST == 0;
        let has_filters = filter_count > 0;
        Ok(QueryMessage {
            asker,
            allows_rebroadcast,
            has_filters,
            name,
            payload,
        })
    }
}

impl<'a> QueryResponse<'a> {
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, WireError> {
        let mut response = QueryResponse::default();
        reader.record(|key, value| {
            match key {
                "ID" => response.id = value.unsigned()?,
                "From" => response.from = value.text()?,
                "Payload" => response.payload = value.bytes()?,
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(response)
    }
}

impl KeyRequest {
    /// Returns the key request in a query, or `None` if the query is anything else.
    pub(crate) fn of(query: &QueryMessage<'_>) -> Option<KeyRequest> {
        if query.has_filters {
            return None;
        }
        let (action, _) = QUERY_NAMES
            .into_iter()
            .find(|(_, name)| *name == query.name)?;
        let record = query.payload.strip_prefix(&[KEY_REQUEST])?;
        let mut key = Vec::new();
        let result = Reader::new(record).record(|field, value| {
            match field {
                "Key" => key = value.bytes()?.to_vec(),
                _ => value.skip()?,
            }
            Ok(())
        });
        result.ok()?;
        Some(KeyRequest { action, key })
    }

    /// Encodes this request as a complete serf query that the node `source` sends.
    pub(crate) fn encode(&self, asker: &QueryOrigin, source: &str) -> Vec<u8> {
        let mut payload = vec![KEY_REQUEST];
        Writer::new(&mut payload)
            .map(1)
            .text("Key")
            .bytes(&self.key);
        let query_name = QUERY_NAMES
            .into_iter()
            .find(|(action, _)| *action == self.action)
            .map_or("", |(_, name)| name);
        let (ip, port) = asker
            .address
            .map(|address| (octets(address.ip()), address.port()))
            .unwrap_or_default();
        let timeout_ns = KEY_QUERY_TIME_MAX.as_secs() * 1_000_000_000;

        let mut out = vec![QUERY];
        let writer = &mut Writer::new(&mut out);
        writer.map(9);
        writer.text("Addr").bytes(&ip);
        writer.text("ID").unsigned(asker.id);
        writer.text("LTime").unsigned(asker.time);
        writer.text("Name").text(query_name);
        writer.text("Payload").bytes(&payload);
        writer.text("Port").unsigned(port);
        writer.text("RelayFactor").unsigned(asker.relay_factor);
        writer.text("SourceNode").text(source);
        writer.text("Timeout").unsigned(timeout_ns);
        out
    }
}

impl KeyAnswer {
    /// Decodes the payload of a response to a key request.
    pub(crate) fn decode(payload: &[u8]) -> Result<KeyAnswer, WireError> {
        let record = payload
            .strip_prefix(&[KEY_RESPONSE])
            .ok_or(WireError::Malformed("no keys"))?;
        let mut answer = KeyAnswer::default();
        let mut is_success = false;
        let mut message = "";
        Reader::new(record).record(|key, value| {
            match key {
                "Result" => is_success = value.boolean()?,
                "Message" => message = value.text()?,
                "PrimaryKey" => value.text()?.clone_into(&mut answer.primary_key),
                "Keys" => {
                    for _ in 0..value.array()? {
                        answer.keys.push(value.text()?.to_owned());
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;
        if !is_success {
            answer.failure = Some(message.to_owned());
        }
        Ok(answer)
    }

    /// Encodes this answer as a complete serf query response that the node `from` sends.
    pub(crate) fn encode(&self, asker: &QueryOrigin, from: &str) -> Vec<u8> {
        let mut payload = vec![KEY_RESPONSE];
        let writer = &mut Writer::new(&mut payload);
        writer.map(4);
        writer.text("Keys").array(self.keys.len());
        for key in &self.keys {
            writer.text(key);
        }
        writer
            .text("Message")
            .text(self.failure.as_deref().unwrap_or_default());
        writer.text("PrimaryKey").text(&self.primary_key);
        writer.text("Result").boolean(self.failure.is_none());

        let mut out = vec![QUERY_RESPONSE];
        let writer = &mut Writer::new(&mut out);
        writer.map(4);
        writer.text("From").text(from);
        writer.text("ID").unsigned(asker.id);
        writer.text("LTime").unsigned(asker.time);
        writer.text("Payload").bytes(&payload);
        out
    }
}

/// Wraps an encoded response in a message that asks another member to relay it to `to`.
pub(crate) fn relayed(to: SocketAddr, response: &[u8]) -> Vec<u8> {
    let mut out = vec![RELAY];
    let writer = &mut Writer::new(&mut out);
    writer.map(1);
    writer.text("DestAddr").map(2);
    writer.text("IP").bytes(&octets(to.ip()));
    writer.text("Port").unsigned(to.port());
    out.extend_from_slice(response);
    out
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::serf::SerfMessage;

    fn read_request(bytes: &[u8]) -> Option<(QueryOrigin, KeyRequest)> {
        let SerfMessage::Query(query) = SerfMessage::decode(bytes).ok()? else {
            return None;
        };
        Some((query.asker, KeyRequest::of(&query)?))
    }

    fn read_answer(bytes: &[u8]) -> Option<KeyAnswer> {
        let SerfMessage::QueryResponse(response) = SerfMessage::decode(bytes).ok()? else {
            return None;
        };
        KeyAnswer::decode(response.payload).ok()
    }

    proptest! {
        #[test]
        fn requests_and_answers_are_read_back_and_damage_does_no_harm(
            (time, id, relay_factor) in any::<(u64, u32, u8)>(),
            action in 0..4usize,
            key: Vec<u8>,
            keys in prop::collection::vec(".{0,44}", 0..20),
            failure: Option<String>,
            (at, byte) in any::<(prop::sample::Index, u8)>(),
        ) {
            let address = Some(SocketAddr::from(([10, 0, 0, 1], 8301)));
            let asker = QueryOrigin { time, id, address, relay_factor };
            let request = KeyRequest { action: QUERY_NAMES[action].0, key };
            let answer = KeyAnswer { failure, keys, primary_key: "p".to_owned() };
            let sent = [request.encode(&asker, "a"), answer.encode(&asker, "b")];
            prop_assert_eq!(read_request(&sent[0]), Some((asker, request)));
            prop_assert_eq!(read_answer(&sent[1]), Some(answer));
            for mut bytes in sent {
                *at.get_mut(&mut bytes) = byte;
                let _ = (read_request(&bytes), read_answer(&bytes));
            }
        }
    }
}
