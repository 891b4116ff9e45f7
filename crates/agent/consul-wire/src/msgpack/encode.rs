//! A serde serializer that writes MessagePack in the form that Consul's Go decoder expects.
//!
//! `GoDuration`, `GoTime` and `Base64` get Go's binary forms in place of their text. A field that
//! JSON leaves out is written as nil, since Consul sends every field. The generic methods are
//! compiled again for each type, so they leave all work to methods that are not generic.

use std::fmt::Display;

use rmp::{Marker, encode};
use serde::ser::{self, Error as _, Impossible, Serialize, Serializer};
use tribune_api::duration::GoDuration;
use tribune_api::json::decode_base64;
use tribune_api::time::GoTime;

use super::{CodecError, absent_fields, is_same_type};

/// Writes one value. For a list, a map or a struct, it hands over to a `Compound`.
pub(super) struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    /// True while the string inside a `Base64` is being encoded, which is written as raw bytes.
    /// `serialize_newtype_struct` recognises that type by its name.
    is_base64: bool,
}

impl<'a> Encoder<'a> {
    pub fn new(out: &'a mut Vec<u8>) -> Encoder<'a> {
        Encoder {
            out,
            is_base64: false,
        }
    }

    /// Writes a string. Bytes are written this way too, because Consul's decoder does not know
    /// MessagePack's binary types.
    fn string(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let length = u32::try_from(bytes.len()).map_err(CodecError::custom)?;
        written(encode::write_str_len(self.out, length))?;
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    fn nil_field(&mut self, name: &str) -> Result<(), CodecError> {
        self.string(name.as_bytes())?;
        written(encode::write_nil(self.out))
    }

    /// Starts a list or a map, and reserves four bytes for its length, which is known only later.
    fn begin(self, marker: Marker) -> Compound<'a> {
        self.out.extend_from_slice(&[marker.to_u8(), 0, 0, 0, 0]);
        Compound {
            items_at: self.out.len(),
            length: 0,
            is_variables: false,
            encoder: self,
        }
    }
}

impl<'a> Serializer for Encoder<'a> {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeTupleStruct = Impossible<(), CodecError>;
    type SerializeTupleVariant = Impossible<(), CodecError>;
    type SerializeStructVariant = Impossible<(), CodecError>;

    fn serialize_bool(self, value: bool) -> Result<(), CodecError> {
        written(encode::write_bool(self.out, value))
    }

    fn serialize_i8(self, number: i8) -> Result<(), CodecError> {
        written(encode::write_sint(self.out, number.into()))
    }

    fn serialize_i16(self, number: i16) -> Result<(), CodecError> {
        written(encode::write_sint(self.out, number.into()))
    }

    fn serialize_i32(self, number: i32) -> Result<(), CodecError> {
        written(encode::write_sint(self.out, number.into()))
    }

    fn serialize_i64(self, number: i64) -> Result<(), CodecError> {
        written(encode::write_sint(self.out, number))
    }

    fn serialize_u8(self, number: u8) -> Result<(), CodecError> {
        written(encode::write_uint(self.out, number.into()))
    }

    fn serialize_u16(self, number: u16) -> Result<(), CodecError> {
        written(encode::write_uint(self.out, number.into()))
    }

    fn serialize_u32(self, number: u32) -> Result<(), CodecError> {
        written(encode::write_uint(self.out, number.into()))
    }

    fn serialize_u64(self, number: u64) -> Result<(), CodecError> {
        written(encode::write_uint(self.out, number))
    }

    fn serialize_f32(self, number: f32) -> Result<(), CodecError> {
        written(encode::write_f32(self.out, number))
    }

    fn serialize_f64(self, number: f64) -> Result<(), CodecError> {
        written(encode::write_f64(self.out, number))
    }

    fn serialize_char(self, character: char) -> Result<(), CodecError> {
        self.serialize_str(character.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(mut self, text: &str) -> Result<(), CodecError> {
        if self.is_base64 {
            return self.string(&decode_base64(text).map_err(CodecError::Invalid)?);
        }
        self.string(text.as_bytes())
    }

    fn collect_str<T: Display + ?Sized>(mut self, value: &T) -> Result<(), CodecError> {
        let text = value.to_string();
        if is_same_type::<T, GoDuration>() {
            let duration = text.parse::<GoDuration>().map_err(CodecError::custom)?;
            self.serialize_i64(duration.0)
        } else if is_same_type::<T, GoTime>() {
            let time = text.parse::<GoTime>().map_err(CodecError::custom)?;
            self.string(&time.to_binary())
        } else {
            self.string(text.as_bytes())
        }
    }

    fn serialize_bytes(mut self, bytes: &[u8]) -> Result<(), CodecError> {
        if bytes.is_empty() {
            self.serialize_none()
        } else {
            self.string(bytes)
        }
    }

    fn serialize_none(self) -> Result<(), CodecError> {
        written(encode::write_nil(self.out))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), CodecError> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), CodecError> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _name: &'static str) -> Result<(), CodecError> {
        self.serialize_none()
    }

    fn serialize_unit_variant(
        self,
        _name: &'static str,
        _number: u32,
        variant: &'static str,
    ) -> Result<(), CodecError> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), CodecError> {
        value.serialize(Encoder {
            out: self.out,
            // A `Base64` serialises as text, but Go expects the bytes that the text encodes.
            is_base64: name == "Base64",
        })
    }

    fn collect_seq<I>(self, items: I) -> Result<(), CodecError>
    where
        I: IntoIterator,
        I::Item: Serialize,
    {
        let mut list = self.begin(Marker::Array32);
        for item in items {
            item.serialize(list.item())?;
        }
        list.finish()
    }

    fn collect_map<K, V, I>(self, pairs: I) -> Result<(), CodecError>
    where
        K: Serialize,
        V: Serialize,
        I: IntoIterator<Item = (K, V)>,
    {
        let mut map = self.begin(Marker::Map32);
        for (key, value) in pairs {
            key.serialize(map.item())?;
            value.serialize(map.value())?;
        }
        map.finish()
    }

    fn serialize_seq(self, _length: Option<usize>) -> Result<Compound<'a>, CodecError> {
        Ok(self.begin(Marker::Array32))
    }

    fn serialize_tuple(self, _length: usize) -> Result<Compound<'a>, CodecError> {
        Ok(self.begin(Marker::Array32))
    }

    fn serialize_map(self, _length: Option<usize>) -> Result<Compound<'a>, CodecError> {
        Ok(self.begin(Marker::Map32))
    }

    fn serialize_struct(
        self,
        name: &'static str,
        _length: usize,
    ) -> Result<Compound<'a>, CodecError> {
        let mut fields = self.begin(Marker::Map32);
        // The field of a templated policy's `Variables` has another name in MessagePack than in
        // JSON.
        fields.is_variables = name == "Variables";
        // Write nil for the fields that only Consul's version of this struct has. They come first
        // because Go's decoder keeps the last value of a repeated field: if Tribune's struct gains
        // one of them, its real value wins.
        for absent in absent_fields::of(name) {
            ser::SerializeStruct::skip_field(&mut fields, absent)?;
        }
        Ok(fields)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _number: u32,
        _variant: &'static str,
        _value: &T,
    ) -> Result<(), CodecError> {
        Err(unsupported(name))
    }

    fn serialize_tuple_struct(
        self,
        name: &'static str,
        _length: usize,
    ) -> Result<Self::SerializeTupleStruct, CodecError> {
        Err(unsupported(name))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _number: u32,
        _variant: &'static str,
        _length: usize,
    ) -> Result<Self::SerializeTupleVariant, CodecError> {
        Err(unsupported(name))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _number: u32,
        _variant: &'static str,
        _length: usize,
    ) -> Result<Self::SerializeStructVariant, CodecError> {
        Err(unsupported(name))
    }
}

/// A list, a map or a struct that is being written.
pub(super) struct Compound<'a> {
    encoder: Encoder<'a>,
    /// The offset of the first item in the output. The four bytes before it hold the length.
    items_at: usize,
    /// The number of items, or of pairs in a map, written so far.
    length: u32,
    /// True for the `Variables` of a templated policy. Its only field is called `name` in JSON, but
    /// `Name` in MessagePack.
    is_variables: bool,
}

impl Compound<'_> {
    /// Counts an item of a list or a pair of a map, and returns the encoder for the item or key.
    fn item(&mut self) -> Encoder<'_> {
        self.length += 1;
        self.value()
    }

    /// Returns the encoder for the value of a map entry. The map's length is not increased, because
    /// `item` already counted the entry when its key was written.
    fn value(&mut self) -> Encoder<'_> {
        Encoder::new(self.encoder.out)
    }

    /// Writes the name of a field, and returns the encoder for its value. That encoder comes from
    /// `item`, so that the field is counted as one pair of the map.
    fn field(&mut self, name: &str) -> Result<Encoder<'_>, CodecError> {
        let name = if self.is_variables { "Name" } else { name };
        self.encoder.string(name.as_bytes())?;
        Ok(self.item())
    }

    /// Writes the number of items into the four bytes that `Encoder::begin` has reserved.
    fn finish(self) -> Result<(), CodecError> {
        let before_items = self.encoder.out.get_mut(..self.items_at);
        let length_bytes = before_items
            .and_then(|bytes| bytes.last_chunk_mut::<4>())
            .ok_or(CodecError::Truncated)?;
        *length_bytes = self.length.to_be_bytes();
        Ok(())
    }
}

impl ser::SerializeSeq for Compound<'_> {
    type Ok = ();
    type Error = CodecError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        value.serialize(self.item())
    }

    fn end(self) -> Result<(), CodecError> {
        self.finish()
    }
}

impl ser::SerializeTuple for Compound<'_> {
    type Ok = ();
    type Error = CodecError;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        value.serialize(self.item())
    }

    fn end(self) -> Result<(), CodecError> {
        self.finish()
    }
}

impl ser::SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = CodecError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), CodecError> {
        key.serialize(self.item())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        value.serialize(self.value())
    }

    fn end(self) -> Result<(), CodecError> {
        self.finish()
    }
}

impl ser::SerializeStruct for Compound<'_> {
    type Ok = ();
    type Error = CodecError;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), CodecError> {
        value.serialize(self.field(name)?)
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), CodecError> {
        self.length += 1;
        self.encoder.nil_field(name)
    }

    fn end(self) -> Result<(), CodecError> {
        self.finish()
    }
}

/// Converts the result of one of `rmp`'s write functions, and discards its value.
fn written<T>(result: Result<T, impl Display>) -> Result<(), CodecError> {
    result.map(drop).map_err(CodecError::custom)
}

fn unsupported(name: &str) -> CodecError {
    CodecError::Invalid(format!("Go has no form for the type {name}"))
}
