//! `/v1/agent/metrics`: the metrics as JSON or for Prometheus, once or as a stream.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap, HeaderValue};
use tribune_api::json::{Layout, to_json};
use tribune_api::messages;
use tribune_http_api::{Api, Call, HttpError, access};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_JSON_UTF8;

use super::services_and_checks::REASON;

/// The content type of the Prometheus text format.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/metrics.txt.
const TYPE_PROMETHEUS: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

pub async fn read(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let telemetry = &api.monitoring.telemetry;
    if !wants_prometheus(&call) {
        return Ok(Reply::json(&telemetry.summary(), api.layout(&call.params)));
    }
    match telemetry.prometheus() {
        Some(text) => Ok(Reply::bytes(
            StatusCode::OK,
            TYPE_PROMETHEUS,
            Bytes::from(text),
        )),
        None => Ok(Reply::done().with_text(REASON, messages::PROMETHEUS_OFF)),
    }
}

/// Streams a summary of the metrics at the end of each interval, until the client disconnects. A
/// slow reader misses some summaries.
pub async fn stream(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let layout = api.layout(&call.params);
    // Count this stream against the agent's limit on open log and metrics streams. The token
    // `slot.ended` is cancelled when this stream must end: either the agent is stopping, or it
    // needs room for a newer stream.
    let slot = api.lifecycle.open_stream(call.transfer.client);
    let state = (api.monitoring.telemetry.intervals(), api.clone(), slot);
    let summaries = stream::unfold(state, move |(mut intervals, api, slot)| async move {
        tokio::select! {
            () = slot.ended.cancelled() => return None,
            next_interval = intervals.changed() => next_interval.ok()?,
        }
        // Some gauges count the whole catalog.
        let telemetry = api.monitoring.telemetry.clone();
        let summary = async move { to_json(&telemetry.summary(), layout) };
        let mut json = api.long_work.run(summary).await.ok()?;
        if layout == Layout::Compact {
            json.push(b'\n');
        }
        Some((Bytes::from(json), (intervals, api, slot)))
    });
    let access_revoked = access::stream_denied(api, call.caller);
    Ok(Reply::streaming(
        TYPE_JSON_UTF8,
        summaries.take_until(access_revoked),
    ))
}

/// True if the parameter or the Accept header selects the Prometheus text format.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/metrics.txt.
fn wants_prometheus(call: &Call) -> bool {
    call.params.get("format") == "prometheus" || accepts_prometheus(&call.headers)
}

fn accepts_prometheus(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(is_prometheus_type)
}

/// True for a media type that Prometheus asks for, such as `text/plain; version=0.0.4`.
fn is_prometheus_type(media_type: &str) -> bool {
    let mut parts = media_type.split(';').map(str::trim);
    match parts.next().unwrap_or_default() {
        "application/openmetrics-text" => true,
        "text/plain" => parts.any(|part| part == "version=0.4.0" || part == "version=0.0.4"),
        _ => false,
    }
}
