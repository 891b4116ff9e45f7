//! Decodes request bodies. Clients of Consul send whatever Go's decoder accepts, and serde has
//! other rules. So one deserializer applies Go's rules to every type, which needs only serde's
//! `Deserialize` with `#[serde(default)]`.
//!
//! Field names are matched without regard to case. An unknown field is an error unless the caller
//! chooses to ignore it, and `null` leaves a field at its default.
//! Invariant: any input yields a value or a `DecodeError`. The error message is short, contains
//! the path of the value, and may be shown to clients.

pub mod parse;
mod path;
#[doc(hidden)]
pub mod shared;
pub mod text;
mod value;

use serde::de::{self, DeserializeOwned};
use serde_json::Value;

use self::parse::{ParseError, shown};
use self::path::ValuePath;
use self::value::GoValue;

/// What to do with a field the type does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unknown {
    Refuse,
    Ignore,
}

/// The reason why a request body is refused. The messages are Go's. Go omits the position within
/// a list or map, so the full path is appended in that case.
///
/// Source: Consul's behaviour, as recorded in transcripts agent/registration.txt, agent/types.txt,
/// txn/more.txt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error(transparent)]
    Syntax(#[from] ParseError),
    #[error("json: cannot unmarshal {found} into Go {at}")]
    WrongType {
        /// The JSON type of the value that was sent. For a number, its digits may follow.
        found: String,
        /// The name and the type of the field, in Go's notation.
        at: String,
    },
    /// A type mismatch reported by a custom `Deserialize`, which does not know the path of its
    /// value. The decoder adds the path, and turns the error into [`DecodeError::WrongType`].
    #[error("json: cannot unmarshal {found} into Go value of type {wanted}")]
    Misfit { found: String, wanted: String },
    #[error("{0}")]
    Other(String),
}

impl DecodeError {
    /// Adds the path to a type mismatch that has none yet. Other errors are returned unchanged.
    fn at(self, path: &ValuePath<'_>) -> DecodeError {
        match self {
            DecodeError::Misfit { found, wanted } => path.wrong_type(found, &wanted),
            other => other,
        }
    }
}

impl de::Error for DecodeError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        DecodeError::Other(shown(&message.to_string()))
    }

    fn invalid_type(found: de::Unexpected<'_>, wanted: &dyn de::Expected) -> Self {
        let found = match found {
            de::Unexpected::Bool(_) => "bool".to_owned(),
            de::Unexpected::Unsigned(number) => format!("number {number}"),
            de::Unexpected::Signed(number) => format!("number {number}"),
            de::Unexpected::Float(number) => format!("number {number}"),
            de::Unexpected::Str(_) => "string".to_owned(),
            de::Unexpected::Unit => "null".to_owned(),
            de::Unexpected::Seq => "array".to_owned(),
            de::Unexpected::Map => "object".to_owned(),
            other => other.to_string(),
        };
        DecodeError::Misfit {
            found,
            wanted: wanted.to_string(),
        }
    }

    fn invalid_value(found: de::Unexpected<'_>, wanted: &dyn de::Expected) -> Self {
        Self::invalid_type(found, wanted)
    }
}

/// Decodes the first JSON value in `body` as a `T`. `null` yields `T::default()`.
///
/// # Errors
/// When the body is not JSON, has a field unknown to `T`, or a value of another type.
pub fn decode<T: DeserializeOwned + Default>(
    body: &[u8],
    unknown: Unknown,
) -> Result<T, DecodeError> {
    from_value(parse::parse(body)?, unknown)
}

/// Like [`decode`], but takes a value that is already parsed.
///
/// # Errors
/// When the value has a field unknown to `T`, or a field of the wrong type.
pub fn from_value<T: DeserializeOwned + Default>(
    value: Value,
    unknown: Unknown,
) -> Result<T, DecodeError> {
    match value {
        Value::Null => Ok(T::default()),
        value => T::deserialize(GoValue {
            value,
            unknown,
            at: ValuePath::Body,
        }),
    }
}
