//! Asks the CA when a certificate should be renewed. The CA suggests an early renewal if it is
//! about to revoke the certificate. The request needs no account. Source: RFC 9773, section 4.

use std::ops::Range;

use bytes::Bytes;
use hyper::Request;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tribune_api::time::GoTime;

use super::Transport;
use crate::error::AcmeError;

/// The document in which an ACME CA lists the URLs of its endpoints.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalInfo {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: GoTime,
    end: GoTime,
}

/// Returns the renewal window that the CA suggests, in milliseconds since 1970. Returns `None` if
/// the CA offers no renewal information.
pub(crate) async fn renewal_window(
    transport: &Transport,
    directory_url: &str,
    renewal_id: &str,
) -> Result<Option<Range<u64>>, AcmeError> {
    let directory: Directory = get(transport, directory_url).await?;
    let Some(base_url) = directory.renewal_info else {
        return Ok(None);
    };
    let url = format!("{}/{renewal_id}", base_url.trim_end_matches('/'));
    let Window { start, end } = get::<RenewalInfo>(transport, &url).await?.suggested_window;
    Ok(start
        .unix_ms()
        .zip(end.unix_ms())
        .map(|(start_ms, end_ms)| start_ms..end_ms))
}

async fn get<T: DeserializeOwned>(transport: &Transport, url: &str) -> Result<T, AcmeError> {
    let exchange = async {
        let response = transport
            .send(Request::get(url).body(Bytes::new())?)
            .await?;
        Ok::<T, instant_acme::Error>(serde_json::from_slice(response.body())?)
    };
    exchange.await.map_err(|error| transport.explain(error))
}
