//! Probes that read and write keys and services.

use tribune_client::{Client, Error};

use super::outcome::{ProbeResult, require};
use super::requests::{register_tagged, require_in_catalog, write_key};
use super::round::Round;
use crate::consul::ANSWER_TIME_MAX;
use crate::trial::waiting::until_ok;

/// A service that is registered before the move.
pub(super) const SERVICE: &str = "web";
const KEY: &str = "stored";
const VALUE: &str = "written before the move";

pub(super) async fn prepare(api: &Client) -> Result<(), Error> {
    write_key(api, KEY, VALUE).await?;
    register_tagged(api, SERVICE, "stored").await?;
    require_in_catalog(api, SERVICE).await
}

pub(super) async fn read(api: &Client) -> ProbeResult {
    require_value(api, KEY, VALUE).await?;
    Ok(require_in_catalog(api, SERVICE).await?)
}

pub(super) async fn write(api: &Client, round: Round) -> ProbeResult {
    let name = format!("written-{round}");
    write_key(api, &name, "new").await?;
    require_value(api, &name, "new").await?;
    register_tagged(api, &name, "new").await?;
    Ok(until_ok(ANSWER_TIME_MAX, async || {
        require_in_catalog(api, &name).await
    })
    .await?)
}

async fn require_value(api: &Client, key: &str, expected: &str) -> ProbeResult {
    let request = api.get(&format!("/v1/kv/{key}")).option("raw", true);
    let value = request.consistent().await?;
    require(value == expected, "a key has the wrong value")
}
