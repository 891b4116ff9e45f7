//! Parses the head of a MessagePack value: its type, and its length or scalar content. The readers
//! of Consul's archives and of its agents' calls share this code.
//!
//! Invariant: no allocation is sized by a length that the input claims.

use rmp::Marker;

/// An `f64` can hold every integer up to 2^53 without rounding. This bound is just below that, so a
/// smaller whole float can safely be read as an integer.
const EXACT_MAX: f64 = 9e15;

/// The first bytes of a MessagePack value, decoded. For a scalar, this is the whole value. For a
/// string, an array or a map, it is only the length, and the content follows in the input.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Head {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// A string or binary data of this many bytes.
    Bytes(usize),
    /// An array with this many items.
    Array(usize),
    /// A map with this many key-value pairs.
    Map(usize),
}

/// A source of bytes from which a `Head` can be read.
pub trait HeadInput {
    type Error;

    /// Reads the next `N` bytes.
    ///
    /// # Errors
    /// If fewer than `N` bytes remain.
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Self::Error>;

    /// Returns the error for a marker byte that is invalid or starts an extension type.
    fn unknown_marker(byte: u8) -> Self::Error;
}

impl Head {
    /// Reads the header of the next MessagePack value: its type, and either its length or its
    /// scalar content.
    ///
    /// # Errors
    /// If the input ends within the header, or has an extension type.
    pub fn read<I: HeadInput>(input: &mut I) -> Result<Head, I::Error> {
        let [byte] = input.take()?;
        Ok(match Marker::from_u8(byte) {
            Marker::Null => Head::Nil,
            Marker::True => Head::Bool(true),
            Marker::False => Head::Bool(false),
            Marker::FixPos(number) => Head::Unsigned(number.into()),
            Marker::FixNeg(number) => Head::Signed(number.into()),
            Marker::U8 => Head::Unsigned(u8::from_be_bytes(input.take()?).into()),
            Marker::U16 => Head::Unsigned(u16::from_be_bytes(input.take()?).into()),
            Marker::U32 => Head::Unsigned(u32::from_be_bytes(input.take()?).into()),
            Marker::U64 => Head::Unsigned(u64::from_be_bytes(input.take()?)),
            Marker::I8 => Head::Signed(i8::from_be_bytes(input.take()?).into()),
            Marker::I16 => Head::Signed(i16::from_be_bytes(input.take()?).into()),
            Marker::I32 => Head::Signed(i32::from_be_bytes(input.take()?).into()),
            Marker::I64 => Head::Signed(i64::from_be_bytes(input.take()?)),
            Marker::F32 => Head::Float(widened(f32::from_be_bytes(input.take()?))),
            Marker::F64 => Head::Float(f64::from_be_bytes(input.take()?)),
            Marker::FixStr(bytes) => Head::Bytes(bytes.into()),
            Marker::Str8 | Marker::Bin8 => Head::Bytes(length::<1>(input.take()?)),
            Marker::Str16 | Marker::Bin16 => Head::Bytes(length::<2>(input.take()?)),
            Marker::Str32 | Marker::Bin32 => Head::Bytes(length::<4>(input.take()?)),
            Marker::FixArray(items) => Head::Array(items.into()),
            Marker::Array16 => Head::Array(length::<2>(input.take()?)),
            Marker::Array32 => Head::Array(length::<4>(input.take()?)),
            Marker::FixMap(pairs) => Head::Map(pairs.into()),
            Marker::Map16 => Head::Map(length::<2>(input.take()?)),
            Marker::Map32 => Head::Map(length::<4>(input.take()?)),
            _ => return Err(I::unknown_marker(byte)),
        })
    }

    /// Converts a float without a fraction to an integer. Go sends every number in free-form
    /// settings as a float, but displays whole ones as integers.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "it is whole and in range")]
    pub fn with_whole_float_as_integer(self) -> Head {
        match self {
            Head::Float(number) if number.fract() == 0.0 && number.abs() < EXACT_MAX => {
                Head::Signed(number as i64)
            }
            other => other,
        }
    }
}

/// Decodes a big-endian length of `N` bytes.
fn length<const N: usize>(bytes: [u8; N]) -> usize {
    bytes
        .into_iter()
        .fold(0, |number, byte| (number << 8) | usize::from(byte))
}

/// Converts to `f64` by way of decimal digits, so that 33.33 does not become 33.33000183105469.
fn widened(number: f32) -> f64 {
    number.to_string().parse().unwrap_or(number.into())
}
