//! Runs the health checks that use HTTP/2: a ping, and a call of gRPC's health protocol. Each run
//! opens its own connection, because a check must see what a new client would. An HTTP/2 connection
//! moves data only while it is polled, so `drive` polls it alongside the ping or the call.
//!
//! Source: transcripts/agent/runs.txt; the gRPC health checking protocol and gRPC over HTTP/2, both
//! of the gRPC project's documentation.

use bytes::Bytes;
use h2::client::{self, SendRequest};
use h2::{Ping, RecvStream};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue, TE, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode, Version};
use tribune_agent_core::{GrpcProbe, ProbeOutcome, TcpProbe};

use super::dial::ConnectError;
use super::{SocketProber, drive, http, passing};
use crate::grpc_health;
use crate::grpc_health::{GrpcError, INTERNAL, RESOURCE_EXHAUSTED, SERVING, UNAVAILABLE, UNKNOWN};

/// The size limit for a gRPC health response, which normally has only a few bytes.
const ANSWER_BYTES_MAX: usize = 4096;
const GRPC_PATH: &str = "/grpc.health.v1.Health/Check";
const GRPC_STATUS_OK: u32 = 0;

/// Sends one HTTP/2 ping. On failure, the error is the check's output.
pub(super) async fn ping(probe: &TcpProbe, prober: &SocketProber) -> Result<ProbeOutcome, String> {
    let address = probe.address.as_str();
    let failed = |error: h2::Error| format!("HTTP/2 ping failed: {error}");
    let is_h2 = true;
    let stream = prober.connect(address, probe.tls.as_ref(), is_h2).await;
    let stream = stream.map_err(|error| format!("Failed to dial to {address}: {error}"))?;
    // The connection ends once all its senders are dropped, so this one must live.
    let (_sender, mut connection) = client::handshake(stream).await.map_err(failed)?;
    let mut pings = connection
        .ping_pong()
        .ok_or("HTTP/2 ping failed: pings are not available")?;
    drive(connection, pings.ping(Ping::opaque()))
        .await
        .map_err(failed)?;
    Ok(passing(format!("HTTP/2 ping {address}: Success")))
}

/// Asks a gRPC server for the health of a service. On failure, the error is the check's output.
pub(super) async fn grpc(probe: &GrpcProbe, prober: &SocketProber) -> Result<ProbeOutcome, String> {
    let name = match probe.service.as_str() {
        "" => probe.address.clone(),
        service => format!("{}/{service}", probe.address),
    };
    let status = serving_status(probe, prober).await;
    match status.map_err(|error| error.to_string())? {
        SERVING => Ok(passing(format!("gRPC check {name}: success"))),
        other => Err(format!("gRPC check {name}: service is {other}")),
    }
}

/// Connects to the gRPC server, and returns the status that it reports, such as `SERVING`.
async fn serving_status(
    probe: &GrpcProbe,
    prober: &SocketProber,
) -> Result<&'static str, GrpcError> {
    let is_h2 = true;
    let stream = prober
        .connect(&probe.address, probe.tls.as_ref(), is_h2)
        .await;
    let connected = client::handshake(stream.map_err(dial_failed)?).await;
    let (sender, connection) = connected.map_err(connection_failed)?;
    drive(connection, exchange(sender, probe)).await
}

/// Sends the health request over an open connection, and returns the status in the response.
async fn exchange(
    sender: SendRequest<Bytes>,
    probe: &GrpcProbe,
) -> Result<&'static str, GrpcError> {
    let mut sender = sender.ready().await.map_err(connection_failed)?;
    let ends_with_headers = false;
    let (response, mut body) = sender
        .send_request(request(probe)?, ends_with_headers)
        .map_err(connection_failed)?;
    let message = Bytes::from(grpc_health::encode_request(&probe.service));
    let is_end_of_stream = true;
    body.send_data(message, is_end_of_stream)
        .map_err(connection_failed)?;
    let response = response.await.map_err(connection_failed)?;
    read_response(response).await
}

fn request(probe: &GrpcProbe) -> Result<Request<()>, GrpcError> {
    let scheme = if probe.tls.is_some() { "https" } else { "http" };
    let uri = format!("{scheme}://{}{GRPC_PATH}", probe.address);
    let invalid = |error: hyper::http::Error| grpc_health::error(INTERNAL, &error.to_string());
    Request::builder()
        .method(Method::POST)
        .version(Version::HTTP_2)
        .uri(uri)
        .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
        .header(TE, HeaderValue::from_static("trailers"))
        .header(USER_AGENT, HeaderValue::from_static(http::USER_AGENT))
        .body(())
        .map_err(invalid)
}

async fn read_response(response: Response<RecvStream>) -> Result<&'static str, GrpcError> {
    if response.status() != StatusCode::OK {
        let text = format!(
            "unexpected HTTP status code received from server: {}",
            response.status()
        );
        return Err(grpc_health::error(UNAVAILABLE, &text));
    }
    // A response without a message may carry its gRPC status in the headers instead of the
    // trailers.
    check_grpc_status(response.headers())?;

    let mut stream = response.into_body();
    let mut answer = Vec::new();
    while let Some(data) = stream.data().await {
        let data = data.map_err(connection_failed)?;
        // If releasing capacity fails, the next read reports the same error.
        let _ = stream.flow_control().release_capacity(data.len());
        answer.extend_from_slice(&data);
        if answer.len() > ANSWER_BYTES_MAX {
            return Err(grpc_health::error(
                RESOURCE_EXHAUSTED,
                "received message larger than max",
            ));
        }
    }
    let trailers = stream.trailers().await.map_err(connection_failed)?;
    check_grpc_status(&trailers.unwrap_or_default())?;
    grpc_health::decode_response(&answer)
}

/// Returns an error if the headers contain a `grpc-status` other than `GRPC_STATUS_OK`.
fn check_grpc_status(headers: &HeaderMap) -> Result<(), GrpcError> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status").map(str::parse::<u32>) {
        None | Some(Ok(GRPC_STATUS_OK)) => Ok(()),
        Some(code) => {
            let message = text("grpc-message").unwrap_or_default();
            let message = percent_encoding::percent_decode_str(message).decode_utf8_lossy();
            Err(grpc_health::error(code.unwrap_or(UNKNOWN), &message))
        }
    }
}

fn dial_failed(error: ConnectError) -> GrpcError {
    let description = format!("transport: Error while dialing: {error}");
    grpc_health::error(
        UNAVAILABLE,
        &format!("connection error: desc = {description:?}"),
    )
}

fn connection_failed(error: h2::Error) -> GrpcError {
    grpc_health::error(UNAVAILABLE, &format!("connection error: {error}"))
}
