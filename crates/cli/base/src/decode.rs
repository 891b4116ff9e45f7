//! Turns the JSON of an agent's answer into a type.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Error, Value};
use tribune_api::operator::datacenter::DatacenterStatus;
use tribune_api::operator::keys::PoolKeyring;
use tribune_api::operator::mode::ModeReport;

/// Like `serde_json::from_value`, but by way of bytes. The client has compiled decoders of bytes
/// for most types, while `from_value` would compile a second one for each.
pub fn answer<T: DeserializeOwned>(answer: &Value) -> Result<T, Error> {
    serde_json::from_slice(&serde_json::to_vec(answer)?).map_err(without_position)
}

/// Like [`answer`], for a type whose own crate has compiled its decoder.
pub fn answer_with<T>(answer: &Value, decoder: fn(&[u8]) -> Result<T, Error>) -> Result<T, Error> {
    decoder(&serde_json::to_vec(answer)?).map_err(without_position)
}

/// The mode of the servers, which `operator mode` and `migrate` both read.
pub fn mode_report(report: &Value) -> Result<ModeReport, Error> {
    answer(report)
}

/// The gossip keys of each pool, which `keyring` and `migrate` both read.
pub fn keyrings(pools: &Value) -> Result<Vec<PoolKeyring>, Error> {
    answer(pools)
}

/// The answer of [`DATACENTERS_ROUTE`](crate::http::DATACENTERS_ROUTE), which commands of several
/// crates read.
pub fn datacenters(answer: Value) -> Result<Vec<DatacenterStatus>, Error> {
    serde_json::from_value(answer)
}

/// The position would refer to bytes that the user never sees.
fn without_position(error: Error) -> Error {
    let position = format!(" at line {} column {}", error.line(), error.column());
    let text = error.to_string();
    Error::custom(text.strip_suffix(&position).unwrap_or(&text))
}
