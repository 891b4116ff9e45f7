//! The configuration entries of the service mesh, such as `service-defaults`, and their decoding
//! from JSON. Each kind has a struct, whose fields have the same order as in responses.
//!
//! Source: the documentation of Consul's Go client 1.35; recordings config_entry/.

mod api_gateway;
mod defaults;
mod gateways;
mod intentions;
mod jwt_provider;
mod kinds;
mod mesh;
mod other_kinds;
mod resolver;
mod router;
mod row;
mod to_registration;

use std::collections::BTreeMap;

use serde_json::Value;

pub use self::api_gateway::*;
pub use self::defaults::*;
pub use self::gateways::*;
pub use self::intentions::*;
pub use self::jwt_provider::*;
pub use self::kinds::{Entry, EntryKind, KindOf};
pub use self::mesh::*;
pub use self::other_kinds::*;
pub use self::resolver::*;
pub use self::router::*;
pub use self::row::{StoredEntries, StoredEntry, archived, read_row, shown};
use crate::Protocol;
use crate::codec::{Decoder, Keyword, Mistake, Opaque, UnknownKey};

pub type StringMap = BTreeMap<String, String>;
pub type OpaqueMap = BTreeMap<String, Opaque>;

/// An error message lists at most this many mistakes.
pub const LISTED_ERRORS_MAX: usize = 20;

/// Why a JSON document is not a valid configuration entry.
///
/// Source: the messages match real Consul responses, which are recorded in
/// `crates/tribune/tests/compat/transcripts/config_entry/`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("{0}")]
    NotJson(String),
    /// The document is a list instead of an object.
    #[error(
        "'' expected type 'map[string]interface {{}}', got unconvertible type '[]interface {{}}'"
    )]
    List,
    #[error("Payload does not contain a kind/Kind key at the top level")]
    NoKind,
    #[error("invalid config entry kind: {0}")]
    UnknownKind(String),
    /// Some values are invalid, for example because they have the wrong type.
    #[error("decoding failed due to the following error(s):\n\n{}", mistake_lines(.0))]
    Mistakes(Vec<Mistake>),
    #[error("{}", error_list(.0))]
    UnknownKeys(Vec<UnknownKey>),
}

impl DecodeError {
    /// Turns the findings of a decoder into a result.
    ///
    /// # Errors
    /// Fails if the decoder has recorded an invalid value or an unknown key.
    pub fn check(decoder: Decoder) -> Result<(), DecodeError> {
        if !decoder.mistakes.is_empty() {
            Err(DecodeError::Mistakes(decoder.mistakes))
        } else if !decoder.unknown_keys.is_empty() {
            Err(DecodeError::UnknownKeys(decoder.unknown_keys))
        } else {
            Ok(())
        }
    }
}

impl From<serde_json::Error> for DecodeError {
    fn from(error: serde_json::Error) -> DecodeError {
        DecodeError::NotJson(error.to_string())
    }
}

impl Entry {
    /// Reads an entry that a client has sent, and fills in its defaults.
    ///
    /// # Errors
    /// Fails if the entry's kind or one of its keys is unknown, or a value has the wrong type.
    pub fn decode(sent: &Value) -> Result<Entry, DecodeError> {
        if sent.is_array() {
            return Err(DecodeError::List);
        }
        let kind = sent
            .get("Kind")
            .or(sent.get("kind"))
            .ok_or(DecodeError::NoKind)?;
        let (entry, unknown_keys) = Entry::decode_as(kind.as_str().unwrap_or_default(), sent)?;
        if unknown_keys.is_empty() {
            Ok(entry)
        } else {
            Err(DecodeError::UnknownKeys(unknown_keys))
        }
    }

    /// Parses an entry from a JSON string, and fills in its defaults.
    ///
    /// # Errors
    /// Fails if the string is not JSON, or if [`Entry::decode`] fails.
    pub fn parse(json: &str) -> Result<Entry, DecodeError> {
        Entry::decode(&serde_json::from_slice(json.as_bytes())?)
    }

    /// Decodes an entry of the given kind, and fills in its defaults. Unknown keys are not an
    /// error: they are skipped, and returned along with the entry.
    ///
    /// # Errors
    /// Fails if the kind is unknown, or a value has the wrong type.
    pub fn decode_as(kind: &str, sent: &Value) -> Result<(Entry, Vec<UnknownKey>), DecodeError> {
        let mut entry = Entry::empty(kind)?;
        let mut decoder = Decoder::for_entry();
        entry.as_field_mut().decode(sent, &mut decoder);
        if !decoder.mistakes.is_empty() {
            return Err(DecodeError::Mistakes(decoder.mistakes));
        }
        Ok((entry.with_defaults(), decoder.unknown_keys))
    }

    /// Normalizes the entry and fills in default values, as Consul does before it stores an entry.
    pub fn with_defaults(mut self) -> Entry {
        match &mut self {
            Entry::ServiceDefaults(entry) => entry.protocol = entry.protocol.to_lowercase(),
            Entry::ProxyDefaults(entry) if entry.name.is_empty() => {
                entry.name = crate::kind::GLOBAL.to_owned();
            }
            Entry::ServiceRouter(entry) => entry.fill_defaults(),
            Entry::ServiceIntentions(entry) => entry.fill_defaults(),
            Entry::IngressGateway(entry) => {
                for listener in entry.listeners.iter_mut() {
                    default_to_tcp(&mut listener.protocol);
                }
            }
            Entry::ApiGateway(entry) => {
                for listener in entry.listeners.iter_mut() {
                    default_to_tcp(&mut listener.protocol);
                }
                entry.status.clear();
            }
            Entry::HttpRoute(entry) => entry.status.clear(),
            Entry::TcpRoute(entry) => entry.status.clear(),
            Entry::JwtProvider(entry) if entry.clock_skew_seconds == 0 => {
                entry.clock_skew_seconds = JwtProvider::CLOCK_SKEW_SECONDS;
            }
            _ => {}
        }
        self
    }
}

fn default_to_tcp(protocol: &mut Keyword<Protocol>) {
    *protocol = protocol.or(Protocol::Tcp.into()).to_lowercase();
}

fn mistake_lines(mistakes: &[Mistake]) -> String {
    mistakes
        .iter()
        .take(LISTED_ERRORS_MAX)
        .map(Mistake::to_string)
        .collect::<Vec<_>>()
        .join("\n")
}

/// Formats several errors as a list, in the same way as Consul.
pub fn error_list(errors: &[impl ToString]) -> String {
    let line = |error: &dyn ToString| format!("\t* {}\n", error.to_string());
    let lines: String = errors
        .iter()
        .take(LISTED_ERRORS_MAX)
        .map(|error| line(error))
        .collect();
    let plural = if errors.len() == 1 { "" } else { "s" };
    format!("{} error{plural} occurred:\n{lines}", errors.len())
}
