//! Encodes and measures any value with postcard, without the leading mark that tells which format
//! version stored data has.

use serde::Serialize;

/// Returns the encoded size of a value, such as a command or a row.
pub fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or(usize::MAX)
}

/// Appends the encoded value to `out`.
#[expect(clippy::expect_used, reason = "none of our types fails to serialise")]
pub fn append(value: &(impl Serialize + ?Sized), out: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, out).expect("a value encodes")
}

/// Implements serde's traits for a large type with `#[serde(remote = "Self")]`. The functions are
/// never inlined, so other crates call this crate's copies instead of compiling their own.
///
/// The `remote` attribute makes serde derive inherent functions instead of trait implementations.
/// `Self::serialize` and `Self::deserialize` below call those functions, and do not recurse.
macro_rules! compile_once {
    ($name:ty) => {
        impl serde::Serialize for $name {
            #[inline(never)]
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                Self::serialize(self, to)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            #[inline(never)]
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                Self::deserialize(from)
            }
        }
    };
}
pub(crate) use compile_once;
