//! A serde format for the dialect of MessagePack that Consul's agents use. It encodes and decodes
//! the types of `tribune-api` as they are.
//!
//! Strings and bytes are one type on the wire, nil is the zero value of any type, a duration is a
//! number of nanoseconds, and a time is a string of 15 bytes. General libraries do none of this.
//! Invariant: decoding any input yields a value or an error, within bounded depth and memory.
//!
//! Source: the recordings in `testdata/` of `consul-rpc`.

mod absent_fields;
mod decode;
mod encode;
pub mod scan;

use std::any::TypeId;
use std::fmt::Display;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};

use self::decode::Decoder;
use self::encode::Encoder;

/// Encodes a value as MessagePack.
///
/// # Errors
/// Fails if the value's `Serialize` fails, or if the value contains an enum variant with fields.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, CodecError> {
    let mut out = Vec::new();
    value.serialize(Encoder::new(&mut out))?;
    Ok(out.into())
}

/// Encodes a value as MessagePack, and appends it to `out`.
///
/// # Errors
/// Fails in the same cases as [`encode()`].
pub fn append<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    value.serialize(Encoder::new(out))
}

/// Decodes the first value in `bytes`. Unknown fields are ignored. Nil fields are skipped too, so a
/// struct needs `#[serde(default)]`.
///
/// # Errors
/// Fails if the bytes are not a `T`, or exceed the limit on depth or memory.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Decoder::new(bytes).value()
}

/// A faster version of [`decode()`] for the arguments of RPC calls, in which most fields are
/// `false`, 0 or an empty string. It skips those fields without looking up their names, so they
/// keep their defaults.
///
/// Use it only if every field of `T` defaults to its zero value. Otherwise a zero in the input
/// would be replaced by a different default.
///
/// # Errors
/// Fails in the same cases as [`decode()`].
pub fn decode_nonzero<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut decoder = Decoder::new(bytes);
    decoder.skips_zeros = true;
    decoder.value()
}

/// Like [`decode()`], but also returns the bytes of memory that the value's lists and maps occupy.
///
/// # Errors
/// Fails in the same cases as [`decode()`].
pub fn decode_counted<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let mut decoder = Decoder::new(bytes);
    Ok((decoder.value()?, decoder.items_bytes))
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the data ends before the value is complete")]
    Truncated,
    #[error("no supported value begins with the byte {0:#04x}")]
    UnknownMarker(u8),
    #[error("values are nested deeper than {} levels", decode::DEPTH_MAX)]
    TooDeep,
    #[error("its lists and maps need more than {} MiB", decode::ITEMS_BYTES_MAX >> 20)]
    TooManyItems,
    #[error("{0}")]
    Invalid(String),
}

impl CodecError {
    pub fn invalid(error: impl Display) -> CodecError {
        CodecError::Invalid(error.to_string())
    }
}

impl serde::ser::Error for CodecError {
    fn custom<T: Display>(message: T) -> CodecError {
        CodecError::Invalid(message.to_string())
    }
}

impl serde::de::Error for CodecError {
    fn custom<T: Display>(message: T) -> CodecError {
        CodecError::Invalid(message.to_string())
    }

    /// Builds the error for a value of the wrong type. serde's default message would include the
    /// content of a string. This one omits it, because it may be long or secret.
    fn invalid_type(found: serde::de::Unexpected<'_>, wanted: &dyn serde::de::Expected) -> Self {
        let found = match found {
            serde::de::Unexpected::Str(_) => "a string".to_owned(),
            other => other.to_string(),
        };
        CodecError::Invalid(format!("expected {wanted}, but found {found}"))
    }
}

/// Borrowed bytes in a reply. As with [`Bytes`], an empty value is encoded as nil.
#[derive(Clone, Copy, Debug)]
pub struct RawBytes<'a>(pub &'a [u8]);

impl Serialize for RawBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Returns true if `A` is `B`. serde does not tell a format which type it is handling, so the codec
/// compares type ids. `TypeId::of` cannot be used for `A`, which may contain a borrow.
fn is_same_type<A: ?Sized, B: 'static>() -> bool {
    typeid::of::<A>() == TypeId::of::<B>()
}
