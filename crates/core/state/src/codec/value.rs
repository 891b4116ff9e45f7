//! Encodes and measures any value with postcard, without the leading mark that tells which format
//! version stored data has.

use serde::Serialize;

/// Returns the encoded size of a value, such as a command or a row.
pub fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::experimental::serialized_size(value).unwrap_or(usize::MAX)
}

/// Appends the encoded value to `out`. `postcard::to_extend` is not used, because it would copy
/// strings byte by byte.
pub fn append(value: &(impl Serialize + ?Sized), mut out: Vec<u8>) -> Vec<u8> {
    let is_encoded = postcard::serialize_with_flavor(value, Appender(&mut out)).is_ok();
    assert!(
        is_encoded,
        "a value encodes: our types have no failing serialiser"
    );
    out
}

/// An output for postcard (a "flavor", in its terms) that appends to a vector.
struct Appender<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Appender<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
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
