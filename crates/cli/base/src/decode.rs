//! Decodes the JSON of an agent's response into typed values.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Value};
use tribune_api::operator::datacenter::DatacenterStatus;
use tribune_api::operator::keys::PoolKeyring;
use tribune_api::operator::mode::ModeReport;

/// Decodes a JSON value by serialising it and parsing the bytes. The client crate has already
/// compiled byte decoders for most types, whereas `serde_json::from_value` would compile a second
/// decoder for each type.
pub fn answer<T: DeserializeOwned>(answer: &Value) -> Result<T, Error> {
    serde_json::from_slice(&serde_json::to_vec(answer)?).map_err(without_position)
}

/// Decodes a JSON value like [`answer`], but with the given `decoder` function. Reusing a decoder
/// from another crate avoids compiling a second copy of it, which keeps the binary smaller.
pub fn answer_with<T>(answer: &Value, decoder: fn(&[u8]) -> Result<T, Error>) -> Result<T, Error> {
    decoder(&serde_json::to_vec(answer)?).map_err(without_position)
}

/// Decodes the report on the cluster's mode, which says whether the servers accept writes. The
/// commands `operator mode` and `migrate` share this decoder.
pub fn mode_report(report: &Value) -> Result<ModeReport, Error> {
    answer(report)
}

/// Decodes the gossip keys of each pool. The commands `keyring` and `migrate` share this decoder.
pub fn keyrings(pools: &Value) -> Result<Vec<PoolKeyring>, Error> {
    answer(pools)
}

/// Decodes the response of [`DATACENTERS_ROUTE`](crate::http::DATACENTERS_ROUTE). Commands in
/// several crates share this decoder.
pub fn datacenters(answer: Value) -> Result<Vec<DatacenterStatus>, Error> {
    serde_json::from_value(answer)
}

/// Removes the line and column from a decoding error. They refer to JSON text that this module
/// serialised only to parse it again, and that the user never sees.
fn without_position(error: Error) -> Error {
    let position = format!(" at line {} column {}", error.line(), error.column());
    let text = error.to_string();
    Error::custom(text.strip_suffix(&position).unwrap_or(&text))
}
