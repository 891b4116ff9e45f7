//! A smaller `#[derive(Deserialize)]` for types that only postcard reads.
//!
//! Postcard writes no names: fields follow each other in order, and a variant is its position in
//! the enum. Serde's own derive also generates the code that reads fields and variants by name,
//! which is most of its output and takes long to compile. [`DeserializePositional`] implements
//! [`serde::Deserialize`] without that part, and reads the same bytes.
//!
//! Use serde's derive for a type that is also read from JSON, has a `#[serde(…)]` attribute, is
//! generic or is a tuple struct. The other items of this crate serve only the generated code.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

// The generated code refers to this crate by name, so the name must also resolve in its own tests.
#[cfg(test)]
extern crate self as tribune_positional;

#[cfg(test)]
mod tests;

use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, Deserialize, EnumAccess, SeqAccess, VariantAccess, Visitor};
pub use tribune_positional_derive::DeserializePositional;

/// A type that can be read from a sequence of fields: a struct, or an enum in which some variants
/// have a list of fields.
pub trait FromFields: Sized {
    /// Reads the fields of the variant at `variant_index`. A struct counts as an enum with one
    /// variant.
    fn from_fields<'de, A: SeqAccess<'de>>(variant_index: u32, fields: A)
    -> Result<Self, A::Error>;
}

/// An enum that can be read once the index of its variant is known.
pub trait FromVariant: Sized {
    /// Reads the content of the variant at `variant_index`.
    fn from_variant<'de, A: VariantAccess<'de>>(
        variant_index: u32,
        content: A,
    ) -> Result<Self, A::Error>;
}

/// A serde visitor that passes a sequence of fields to [`FromFields`].
pub struct FieldsVisitor<T> {
    variant_index: u32,
    result: PhantomData<T>,
}

impl<T> FieldsVisitor<T> {
    /// The visitor that reads the fields of a struct.
    pub const OF_STRUCT: Self = Self::of_variant(0);

    /// The visitor that reads the fields of the variant at `variant_index`.
    pub const fn of_variant(variant_index: u32) -> Self {
        FieldsVisitor {
            variant_index,
            result: PhantomData,
        }
    }
}

impl<'de, T: FromFields> Visitor<'de> for FieldsVisitor<T> {
    type Value = T;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("fields without names, as `DeserializePositional` reads them")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
        T::from_fields(self.variant_index, fields)
    }
}

/// A serde visitor that reads the index of a variant and passes the variant to [`FromVariant`].
pub struct EnumVisitor<T>(PhantomData<T>);

impl<T> Default for EnumVisitor<T> {
    fn default() -> Self {
        EnumVisitor(PhantomData)
    }
}

impl<'de, T: FromVariant> Visitor<'de> for EnumVisitor<T> {
    type Value = T;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a numbered variant, as `DeserializePositional` reads it")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<T, A::Error> {
        let (variant_index, content) = variant.variant()?;
        T::from_variant(variant_index, content)
    }
}

/// Reads the next field of a sequence. A missing field is an error.
pub fn next_field<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
    fields: &mut A,
) -> Result<T, A::Error> {
    // This function is compiled for each field type. Using `?` instead of `match` would instantiate
    // two more functions for each of them.
    match fields.next_element_seed(PhantomData) {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(de::Error::custom("a field is missing")),
        Err(error) => Err(error),
    }
}

/// Returns the error for a variant index that the enum does not have.
pub fn unknown_variant<E: de::Error>(variant_index: u32) -> E {
    E::custom(format_args!("there is no variant {variant_index}"))
}
