//! Encodes the replies to Consul's RPC methods as MessagePack, in which a struct is a map: a *head*
//! with the number of pairs, followed by the pairs. Replies to reads also carry a `QueryMeta`.

use std::cell::RefCell;

use bytes::Bytes;
use rmp::Marker;
use serde::{Serialize, Serializer};
use tribune_http_api::meta::Meta;

use crate::RpcError;
use crate::msgpack::scan::{Head, read_head};
use crate::msgpack::{self, CodecError};

/// An encoded [`QueryMeta`] fits in this many bytes, so encoding it needs only one allocation.
const META_BYTES_MAX: usize = 128;
const NANOS_PER_MILLI: u64 = 1_000_000;

/// An encoded reply. It is one MessagePack value split into `start` and `rest`, so that many calls
/// can share `rest`.
#[derive(Clone, Debug)]
pub struct Reply {
    pub start: Vec<u8>,
    pub rest: Bytes,
    /// True if the reply belongs to a call that may have changed the cluster's state.
    pub is_of_write: bool,
}

impl Reply {
    /// Returns the reply of an RPC method that has no result.
    ///
    /// A failed call gets this reply too. Every response consists of a header and a reply, even if
    /// the header carries an error message.
    pub fn empty() -> Reply {
        Reply {
            start: vec![Marker::FixMap(0).to_u8()],
            rest: Bytes::new(),
            is_of_write: false,
        }
    }

    /// Encodes `value` as a whole reply.
    ///
    /// # Errors
    /// Fails if the value cannot be encoded.
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Result<Reply, RpcError> {
        Ok(Reply {
            start: Vec::new(),
            rest: msgpack::encode(value)?,
            is_of_write: false,
        })
    }

    /// Builds a reply that is one struct, with the fields of `meta` and of `fields`.
    ///
    /// # Errors
    /// Fails if `fields` is not a struct, or cannot be encoded.
    pub fn with_meta(meta: QueryMeta, fields: &impl Serialize) -> Result<Reply, RpcError> {
        Reply::with_encoded(meta, &msgpack::encode(fields)?)
    }

    /// Like [`Self::with_meta`], for fields that are already encoded.
    ///
    /// # Errors
    /// Fails if `fields` is not a struct.
    pub fn with_encoded(meta: QueryMeta, fields: &Bytes) -> Result<Reply, RpcError> {
        let mut start = Vec::with_capacity(META_BYTES_MAX);
        msgpack::append(&mut start, &meta)?;
        let (meta_pairs, meta_head_bytes) = map_head(&start)?;
        let (field_pairs, fields_head_bytes) = map_head(fields)?;

        // Merge the MessagePack maps `meta` and `fields` into one. Their two headers are replaced
        // by a single header with the total number of pairs.
        let joint_head = [Marker::Map32.to_u8()]
            .into_iter()
            .chain((meta_pairs + field_pairs).to_be_bytes());
        start.splice(..meta_head_bytes, joint_head);
        Ok(Reply {
            start,
            rest: fields.slice(fields_head_bytes..),
            is_of_write: false,
        })
    }

    /// Wraps this reply in one MessagePack string, as some of Consul's `ConfigEntry.*` methods
    /// require.
    ///
    /// `before` holds any encoded values that must precede the reply inside that string. For
    /// example, `ConfigEntry.List` first sends the number of entries and their kind.
    pub fn packed(self, before: &[u8]) -> Result<Reply, RpcError> {
        let length = u32::try_from(before.len() + self.start.len() + self.rest.len());
        let mut start = vec![Marker::Str32.to_u8()];
        start.extend_from_slice(&length.map_err(CodecError::invalid)?.to_be_bytes());
        start.extend_from_slice(before);
        start.extend_from_slice(&self.start);
        Ok(Reply { start, ..self })
    }
}

/// The metadata in the reply to a read: its index, and how fresh it is.
///
/// Source: the recordings in `testdata/` of `consul-rpc`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueryMeta {
    pub index: u64,
    pub known_leader: bool,
    #[serde(rename = "LastContact")]
    pub last_contact_ns: u64,
    #[serde(rename = "ResultsFilteredByACLs")]
    pub is_filtered: bool,
    /// The consistency mode of the read, such as `stale`. Tribune leaves this field and `backend`
    /// empty, because the Consul agent that receives the reply sets both itself.
    consistency_level: &'static str,
    backend: u8,
    /// Always false, because Tribune sends the rows even if they have not changed.
    not_modified: bool,
}

impl From<Meta> for QueryMeta {
    fn from(meta: Meta) -> QueryMeta {
        QueryMeta {
            // With index 0, the agent's next call would not block.
            index: meta.index.max(1),
            known_leader: meta.known_leader,
            // Cap the duration at `i64::MAX`. The Consul agent decodes it as a signed number, which
            // cannot hold a larger value.
            last_contact_ns: meta
                .last_contact_ms
                .saturating_mul(NANOS_PER_MILLI)
                .min(i64::MAX as u64),
            is_filtered: meta.is_filtered,
            ..QueryMeta::default()
        }
    }
}

/// Serializes as a struct with a single field. The two members are the field's name and value.
pub struct Field<'a, T>(pub &'a str, pub T);

impl<T: Serialize> Serialize for Field<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(self.0, &self.1)])
    }
}

/// Writes pairs as a map, for `serialize_with`. The keys must be unique.
pub fn as_map<S: Serializer>(
    pairs: &[(String, impl Serialize)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(key, value)| (key, value)))
}

/// Encodes a struct with one field.
pub fn field(name: &str, value: &impl Serialize) -> Result<Bytes, CodecError> {
    msgpack::encode(&Field(name, value))
}

/// Encodes a struct whose only field is a list, converting the items one at a time. An empty list
/// is encoded as nil, which tells an agent that nothing was found.
pub fn list_field(name: &str, items: impl Iterator<Item: Serialize>) -> Result<Bytes, CodecError> {
    let mut items = items.peekable();
    let list = if items.peek().is_some() {
        Some(LazyList(RefCell::new(items)))
    } else {
        None
    };
    field(name, &list)
}

/// Serializes an iterator as a list. That consumes the iterator, so it works only once.
struct LazyList<I>(RefCell<I>);

impl<I: Iterator<Item: Serialize>> Serialize for LazyList<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&mut *self.0.borrow_mut())
    }
}

/// Returns the number of pairs in an encoded map, and the length of its head in bytes.
fn map_head(map: &[u8]) -> Result<(u32, usize), CodecError> {
    // `read_head` advances the slice past the head.
    let mut after_head = map;
    let count = match read_head(&mut after_head)? {
        Head::Map(count) => u32::try_from(count).ok(),
        _ => None,
    };
    let count = count.ok_or_else(|| CodecError::Invalid("a reply must be a struct".to_owned()))?;
    let head_bytes = map.len() - after_head.len();
    Ok((count, head_bytes))
}
