//! `/v1/agent/monitor`: streams the log. A reader that is too slow misses lines, and the stream
//! reports how many. The log never waits for a reader.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use tribune_api::messages;
use tribune_config::runtime::LogLevel;
use tribune_http_api::{Api, Call, HttpError, access};
use tribune_http_server::Reply;
use tribune_http_server::reply::TYPE_TEXT;

/// Streams the agent's log to the client, at the level given by the `loglevel` parameter.
///
/// Source: Consul's behaviour, as recorded in transcripts/agent/node.txt.
pub async fn stream(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let name = match call.params.get("loglevel") {
        "" => "INFO",
        name => name,
    };
    let unknown = || HttpError::bad(messages::unknown_log_level(name));
    let level = LogLevel::parse(name).ok_or_else(unknown)?;
    let place = api.lifecycle.open_stream(call.transfer.client);
    let listening = api.monitoring.log.listen(level, call.params.has("logjson"));
    let listening = listening.ok_or(HttpError::busy(messages::TOO_MANY_STREAMS))?;
    let lines = stream::unfold((listening, place), |(mut listening, place)| async move {
        // Poll for log lines first, so that lines from before a shutdown are still sent.
        let line = tokio::select! {
            biased;
            line = listening.lines.recv() => line?,
            () = place.ended.cancelled() => return None,
        };
        Some((line, (listening, place)))
    });
    Ok(Reply::streaming(
        TYPE_TEXT,
        lines.take_until(access::stream_denied(api, call.caller)),
    ))
}
