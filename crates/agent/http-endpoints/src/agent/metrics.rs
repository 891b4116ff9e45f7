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
/// Source: transcripts/agent/metrics.txt.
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
    let place = api.lifecycle.open_stream(call.transfer.client);
    let telemetry = api.monitoring.telemetry.clone();
    let state = (telemetry.intervals(), telemetry, place);
    let parts = stream::unfold(state, move |(mut intervals, telemetry, place)| async move {
        tokio::select! {
            () = place.ended.cancelled() => return None,
            ended = intervals.changed() => ended.ok()?,
        }
        let mut part = to_json(&telemetry.summary(), layout);
        if layout == Layout::Compact {
            part.push(b'\n');
        }
        Some((Bytes::from(part), (intervals, telemetry, place)))
    });
    Ok(Reply::streaming(
        TYPE_JSON_UTF8,
        parts.take_until(access::stream_denied(api, call.caller)),
    ))
}

/// True if the parameter or the Accept header selects the Prometheus text format.
///
/// Source: transcripts/agent/metrics.txt.
fn wants_prometheus(call: &Call) -> bool {
    call.params.get("format") == "prometheus" || accepts_prometheus(&call.headers)
}

fn accepts_prometheus(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|kind| {
        let mut parts = kind.split(';').map(str::trim);
        match parts.next().unwrap_or_default() {
            "application/openmetrics-text" => true,
            "text/plain" => parts.any(|part| part == "version=0.4.0" || part == "version=0.0.4"),
            _ => false,
        }
    })
}
