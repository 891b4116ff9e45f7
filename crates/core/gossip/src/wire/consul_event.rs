//! A user event in the format of Consul's agents: the name has a fixed prefix, and the payload is a
//! MessagePack map.
//!
//! Source: a recording of `consul event`, in the test below.

use super::msgpack::{Reader, Writer};

/// The prefix of an event's name in the pool. Consul's agents ignore events that lack it.
pub const CONSUL_EVENT_PREFIX: &str = "consul:event:";

/// The version of the format in which Consul's agents encode an event's payload.
const VERSION: u8 = 1;
/// If the pool contains Consul agents, Tribune sends a user event twice: once in its own format,
/// and once in Consul's. This key in the MessagePack payload marks the Consul version as a
/// duplicate, so that Tribune's agents can ignore it. Consul's agents do not know the key, and skip
/// it.
const IS_COPY_KEY: &str = "tribune";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsulEvent<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub payload: &'a [u8],
    pub node_filter: &'a str,
    pub service_filter: &'a str,
    pub tag_filter: &'a str,
    /// A Tribune agent can send an event twice: in its own format for Tribune's agents, and in
    /// Consul's format for Consul's agents. It then sets this flag in the second one. Tribune's
    /// agents ignore an event with this flag, so that they do not handle it twice.
    pub is_copy: bool,
}

impl<'a> ConsulEvent<'a> {
    /// Decodes an event. Returns `None` if the event is not in Consul's format, or if it uses a
    /// different version of the encoding.
    pub fn decode(name: &'a str, payload: &'a [u8]) -> Option<Self> {
        let mut event = Self {
            name: name.strip_prefix(CONSUL_EVENT_PREFIX)?,
            ..Self::default()
        };
        let mut version = 0;
        let result = Reader::new(payload).record(|key, value| {
            match key {
                "ID" => event.id = value.text()?,
                "p" => event.payload = value.bytes()?,
                "nf" => event.node_filter = value.text()?,
                "sf" => event.service_filter = value.text()?,
                "tf" => event.tag_filter = value.text()?,
                "v" => version = value.unsigned()?,
                IS_COPY_KEY => event.is_copy = value.boolean()?,
                _ => value.skip()?,
            }
            Ok(())
        });
        if result.is_err() || version != VERSION {
            return None;
        }
        Some(event)
    }

    /// Returns the name and the payload with which this event is sent in the pool.
    pub fn encode(&self) -> (String, Vec<u8>) {
        let mut fields = vec![
            ("ID", self.id.as_bytes()),
            ("n", self.name.as_bytes()),
            ("p", self.payload),
            ("nf", self.node_filter.as_bytes()),
            ("sf", self.service_filter.as_bytes()),
            ("tf", self.tag_filter.as_bytes()),
        ];
        fields.retain(|(_, value)| !value.is_empty());
        let mut payload = Vec::new();
        let writer = &mut Writer::new(&mut payload);
        // The map has two more entries than `fields`: the version and `is_copy`.
        writer.map(fields.len() + 2);
        writer.text("v").unsigned(VERSION);
        writer.text(IS_COPY_KEY).boolean(self.is_copy);
        for (key, value) in fields {
            writer.text(key).bytes(value);
        }
        (format!("{CONSUL_EVENT_PREFIX}{}", self.name), payload)
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{RngCore, SeedableRng};

    use super::*;

    const NAME: &str = "consul:event:deploy";
    const RECORDED: &[u8] =
        b"\x85\xa2ID\xd9\x24cea92206-d401-9e7f-ce1c-9cbe35630e1c\xa1n\xa6deploy\
        \xa2nf\xa8node[12]\xa1p\xc4\x06v1.2.3\xa1v\x01";

    #[test]
    fn a_recorded_event_is_read_and_written_again() {
        let event = ConsulEvent {
            id: "cea92206-d401-9e7f-ce1c-9cbe35630e1c",
            name: "deploy",
            payload: b"v1.2.3",
            node_filter: "node[12]",
            ..ConsulEvent::default()
        };
        assert_eq!(ConsulEvent::decode(NAME, RECORDED), Some(event));
        assert_eq!(ConsulEvent::decode("deploy", RECORDED), None);
        assert_eq!(ConsulEvent::decode(NAME, br#"{"Version":1}"#), None);
        let copy = ConsulEvent {
            service_filter: "web",
            tag_filter: "v1",
            is_copy: true,
            ..event
        };
        let (name, payload) = copy.encode();
        assert_eq!(ConsulEvent::decode(&name, &payload), Some(copy));
    }

    #[test]
    fn whatever_is_read_from_damaged_bytes_reads_back() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for _ in 0..5000 {
            let [position, byte, length, _] = rng.next_u32().to_be_bytes();
            let mut bytes = RECORDED.to_vec();
            bytes[usize::from(position) % RECORDED.len()] = byte;
            bytes.truncate(length.into());
            if let Some(event) = ConsulEvent::decode(NAME, &bytes) {
                let (name, payload) = event.encode();
                assert_eq!(
                    ConsulEvent::decode(&name, &payload),
                    Some(event),
                    "{bytes:?}"
                );
            }
        }
    }
}
