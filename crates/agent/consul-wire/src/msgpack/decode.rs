//! A serde deserializer for MessagePack, with the rules of Go's decoder. `Decoder` reads single
//! values, `Items` walks a list or a map, and `Fields` walks a struct.
//!
//! Each value begins with a head, which gives its type and its length or its number. As in Go, nil
//! is read as the zero value of the expected type, such as 0 or an empty list.
//!
//! A field that is nil keeps its default, and an unknown one is skipped without being decoded.
//! Where a string is expected, bytes that are not UTF-8 become U+FFFD. `#[serde(flatten)]` hides
//! which type is expected, so it must not be used around bytes or times.

use rmp::Marker;
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use tribune_api::json::{Base64, encode_base64};
use tribune_api::time::GoTime;

use super::scan::{Head, read_head, split_value};
use super::{CodecError, is_same_type};

/// The maximum nesting of lists and maps. The decoder is recursive, so deeper input could overflow
/// the stack. The limit leaves room even for free-form values, such as a proxy's `Config`.
pub(super) const DEPTH_MAX: usize = 64;
/// The memory limit for the items of all lists and maps in one input. Limiting the size of the
/// input is not enough, because a single byte can decode to a large struct.
pub(super) const ITEMS_BYTES_MAX: usize = 16 << 20;

/// Decodes consecutive MessagePack values from a byte slice.
#[derive(Debug)]
pub(super) struct Decoder<'de> {
    input: &'de [u8],
    /// The number of lists and maps around the next value.
    depth: usize,
    /// The bytes of memory that the items of all lists and maps decoded so far occupy.
    pub items_bytes: usize,
    /// True while a map value or struct field of exactly the type `GoTime` is being decoded, so not
    /// for an `Option` or a list of times. That type just asks for a string, so the decoder needs
    /// this flag to know that it must convert Go's binary form.
    wants_time: bool,
    /// True if a field that is false, 0 or an empty string is skipped, just as a nil field is.
    /// `decode_nonzero` sets this, to save looking up the names of such fields.
    pub skips_zeros: bool,
}

impl<'de> Decoder<'de> {
    pub fn new(input: &'de [u8]) -> Decoder<'de> {
        Decoder {
            input,
            depth: 0,
            items_bytes: 0,
            wants_time: false,
            skips_zeros: false,
        }
    }

    /// Decodes the next value.
    ///
    /// # Errors
    /// Fails if the next value is not a `T`, or exceeds the limit on depth or memory.
    pub fn value<T: DeserializeOwned>(&mut self) -> Result<T, CodecError> {
        T::deserialize(self)
    }

    #[inline]
    fn skip(&mut self) -> Result<(), CodecError> {
        let (_skipped, rest) = split_value(self.input)?;
        self.input = rest;
        Ok(())
    }

    /// Consumes the next value if it is nil, and returns whether it did.
    #[inline]
    fn consume_nil(&mut self) -> bool {
        let Some(rest) = self.input.strip_prefix(&[Marker::Null.to_u8()]) else {
            return false;
        };
        self.input = rest;
        true
    }

    /// Skips the value of a struct field if decoding it is unnecessary, because the field can keep
    /// its default. Returns true if the value was skipped.
    ///
    /// Nil is always skipped. `false`, 0 and the empty string are skipped only if `skips_zeros` is
    /// set.
    #[inline]
    fn consume_default(&mut self) -> bool {
        let Some((first, rest)) = self.input.split_first() else {
            return false;
        };
        let is_default = match Marker::from_u8(*first) {
            Marker::Null => true,
            Marker::False | Marker::FixPos(0) | Marker::FixStr(0) => self.skips_zeros,
            _ => false,
        };
        if is_default {
            self.input = rest;
        }
        is_default
    }

    /// Reads the name of a field, which is nearly always a short string.
    #[inline]
    fn field_name(&mut self) -> Result<&'de [u8], CodecError> {
        if let Some((first, rest)) = self.input.split_first()
            && let Marker::FixStr(length) = Marker::from_u8(*first)
            && let Some((name, rest)) = rest.split_at_checked(length.into())
        {
            self.input = rest;
            return Ok(name);
        }
        self.string(&"the name of a field")
    }

    /// Reads a string. Nil is read as the empty string.
    #[inline]
    fn string(&mut self, wanted: &dyn de::Expected) -> Result<&'de [u8], CodecError> {
        match self.head_or(Head::Bytes(0))? {
            Head::Bytes(length) => self.input.split_off(..length).ok_or(CodecError::Truncated),
            other => Err(mismatch(other, wanted)),
        }
    }

    /// Reads the head of the next value, which gives its type and length. Returns `zero` for nil.
    #[inline]
    fn head_or(&mut self, zero: Head) -> Result<Head, CodecError> {
        let head = read_head(&mut self.input)?;
        Ok(if head == Head::Nil { zero } else { head })
    }

    /// Passes a boolean or a number to `visitor`. Nil is read as `zero`.
    fn scalar<V: Visitor<'de>>(&mut self, zero: Head, visitor: V) -> Result<V::Value, CodecError> {
        match self.head_or(zero)?.with_whole_float_as_integer() {
            Head::Nil => visitor.visit_unit(),
            Head::Bool(flag) => visitor.visit_bool(flag),
            Head::Unsigned(number) => visitor.visit_u64(number),
            Head::Signed(number) => visitor.visit_i64(number),
            Head::Float(number) => visitor.visit_f64(number),
            other => Err(mismatch(other, &visitor)),
        }
    }

    /// Ends the innermost list, map or struct that is being decoded.
    fn leave_level(&mut self) {
        self.depth -= 1;
    }

    /// Starts decoding a list with `length` items, or a map with `length` pairs.
    fn enter(&mut self, length: usize) -> Result<Items<'_, 'de>, CodecError> {
        if self.depth >= DEPTH_MAX {
            return Err(CodecError::TooDeep);
        }
        self.depth += 1;
        Ok(Items {
            decoder: self,
            remaining: length,
        })
    }

    fn enter_map(&mut self, wanted: &dyn de::Expected) -> Result<Items<'_, 'de>, CodecError> {
        match self.head_or(Head::Map(0))? {
            Head::Map(pairs) => self.enter(pairs),
            other => Err(mismatch(other, wanted)),
        }
    }

    /// Starts decoding the struct called `name`, whose known fields are `names`.
    fn enter_struct(
        &mut self,
        name: &str,
        names: &'static [&'static str],
        wanted: &dyn de::Expected,
    ) -> Result<Fields<'_, 'de>, CodecError> {
        Ok(Fields {
            pairs: self.enter_map(wanted)?,
            names,
            is_variables: name == "Variables",
        })
    }

    /// Decodes the value of a map entry or of a struct field.
    fn pair_value<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, CodecError> {
        self.wants_time = is_same_type::<T::Value, GoTime>();
        let value = seed.deserialize(&mut *self);
        self.wants_time = false;
        value
    }

    /// Charges the memory of one item to the limit `ITEMS_BYTES_MAX`.
    fn count_item(&mut self, bytes: usize) -> Result<(), CodecError> {
        self.items_bytes += bytes;
        if self.items_bytes > ITEMS_BYTES_MAX {
            Err(CodecError::TooManyItems)
        } else {
            Ok(())
        }
    }
}

/// Implements each of the listed methods of `Deserializer` by decoding a number.
macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
            self.scalar(Head::Unsigned(0), visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = CodecError;

    numbers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_f32 deserialize_f64
    }

    serde::forward_to_deserialize_any! { char tuple tuple_struct }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        // Read the head from a copy of the slice, so that the input does not advance.
        let mut lookahead = self.input;
        match read_head(&mut lookahead)? {
            Head::Array(_) => self.deserialize_seq(visitor),
            Head::Map(_) => self.deserialize_map(visitor),
            Head::Bytes(_) => {
                let bytes = self.string(&visitor)?;
                // `Base64` expects encoded text, as in JSON, but MessagePack has the raw bytes.
                if is_same_type::<V::Value, Base64>() {
                    return visitor.visit_str(&encode_base64(bytes));
                }
                visitor.visit_str(&String::from_utf8_lossy(bytes))
            }
            _ => self.scalar(Head::Nil, visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        self.scalar(Head::Bool(false), visitor)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        let bytes = self.string(&visitor)?;
        if self.wants_time
            && let Some(time) = GoTime::from_binary(bytes)
        {
            return visitor.visit_str(&time.to_string());
        }
        visitor.visit_str(&String::from_utf8_lossy(bytes))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        let bytes = self.string(&visitor)?;
        visitor.visit_borrowed_bytes(bytes)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        if self.consume_nil() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        self.skip()?;
        visitor.visit_unit()
    }

    /// Accepts and skips any value, so that an RPC method that needs no arguments can take `()`.
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        self.deserialize_ignored_any(visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        self.deserialize_ignored_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        let length = match self.head_or(Head::Array(0))? {
            Head::Array(length) => length,
            other => return Err(mismatch(other, &visitor)),
        };
        let mut items = self.enter(length)?;
        let value = visitor.visit_seq(&mut items)?;
        items.leave()?;
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        let mut items = self.enter_map(&visitor)?;
        let value = visitor.visit_map(&mut items)?;
        items.leave()?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        let fields = self.enter_struct(name, names, &visitor)?;
        // The visitor of a struct reads all fields, so none can be left over.
        let result = visitor.visit_map(fields);
        self.leave_level();
        result
    }

    /// Decodes a unit variant from a string, because Go has no enums and uses strings instead.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        visitor.visit_enum(self.value::<String>()?.into_deserializer())
    }
}

/// The items of a list, or the pairs of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    remaining: usize,
}

impl Items<'_, '_> {
    /// Moves to the next item. Returns false if there are no more items.
    #[inline]
    fn advance(&mut self) -> bool {
        let has_next = self.remaining > 0;
        self.remaining = self.remaining.saturating_sub(1);
        has_next
    }

    /// Ends the list or map. Fails if some of its items were not read.
    fn leave(self) -> Result<(), CodecError> {
        self.decoder.leave_level();
        match self.remaining {
            0 => Ok(()),
            remaining => Err(CodecError::Invalid(format!(
                "a list has {remaining} items too many"
            ))),
        }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = CodecError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, CodecError> {
        if !self.advance() {
            return Ok(None);
        }
        self.decoder.count_item(size_of::<T::Value>())?;
        seed.deserialize(&mut *self.decoder).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = CodecError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, CodecError> {
        if !self.advance() {
            return Ok(None);
        }
        self.decoder.count_item(size_of::<K::Value>())?;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<T::Value, CodecError> {
        self.decoder.count_item(size_of::<T::Value>())?;
        self.decoder.pair_value(seed)
    }
}

/// Iterates over the encoded fields of a struct, skipping unknown and nil ones. Fields need no
/// memory beyond the struct itself, so they do not count towards `ITEMS_BYTES_MAX`.
struct Fields<'a, 'de> {
    pairs: Items<'a, 'de>,
    /// The names of the struct's fields, including their aliases.
    names: &'static [&'static str],
    /// True for the `Variables` of a templated policy. Its only field is called `name` in JSON, but
    /// `Name` in MessagePack.
    is_variables: bool,
}

impl Fields<'_, '_> {
    /// Moves to the value of the next known field, and returns the field's name.
    fn advance(&mut self) -> Result<Option<&'static str>, CodecError> {
        while self.pairs.advance() {
            let decoder = &mut *self.pairs.decoder;
            let sent_name = decoder.field_name()?;
            if decoder.consume_default() {
                continue;
            }
            let known_name = if self.is_variables {
                (sent_name == b"Name").then_some("name")
            } else {
                self.names
                    .iter()
                    .find(|name| name.as_bytes() == sent_name)
                    .copied()
            };
            match known_name {
                None => decoder.skip()?,
                Some(name) => return Ok(Some(name)),
            }
        }
        Ok(None)
    }
}

impl<'de> de::MapAccess<'de> for Fields<'_, 'de> {
    type Error = CodecError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, CodecError> {
        let Some(name) = self.advance()? else {
            return Ok(None);
        };
        let key = seed.deserialize(StrDeserializer::<CodecError>::new(name))?;
        Ok(Some(key))
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<T::Value, CodecError> {
        self.pairs.decoder.pair_value(seed)
    }
}

fn mismatch(found: Head, wanted: &dyn de::Expected) -> CodecError {
    let found = match found {
        Head::Nil => "nil",
        Head::Bool(_) => "a boolean",
        Head::Unsigned(_) | Head::Signed(_) | Head::Float(_) => "a number",
        Head::Bytes(_) => "a string",
        Head::Array(_) => "a list",
        Head::Map(_) => "a map",
    };
    de::Error::invalid_type(de::Unexpected::Other(found), wanted)
}
