//! Serves a connection that saves or restores one snapshot, through the route `/v1/snapshot`.
//!
//! The agent sends a request, which for a restore is followed by the archive. The server sends a
//! response, which for a save is followed by the archive.
//!
//! Source: a recording of `consul snapshot save` and `restore` through an agent of Consul 1.8.7.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Method;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tribune_consul_wire::messages::{MessageReader, SILENCE_MAX, invalid};
use tribune_consul_wire::options::CallOptions;
use tribune_consul_wire::{QueryMeta, RpcError, msgpack};
use tribune_http_server::body::{BODY_BYTES_FREE, RequestBody};
use tribune_rpc::Stream;

use super::Port;
use crate::route::{RouteRequest, RouteResponse};
use crate::{Peer, dispatch};

// The values of `SnapshotRequest::op`.
const SAVE: u8 = 0;
const RESTORE: u8 = 1;

const PATH: &str = "/v1/snapshot";
/// The maximum number of received chunks of an archive that may be queued for unpacking.
const PARTS_WAITING_MAX: usize = 16;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SnapshotRequest {
    op: u8,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SnapshotResponse {
    error: String,
    #[serde(flatten)]
    meta: QueryMeta,
}

/// The size limit of a snapshot request: as much as can be read without charging a memory budget.
/// That is enough, because an archive is sent separately.
const REQUEST_BYTES_MAX: usize = BODY_BYTES_FREE;

pub(super) async fn serve(port: Arc<Port>, peer: Arc<Peer>, stream: Stream) -> io::Result<()> {
    let (input, mut writer) = tokio::io::split(stream);
    let budget = port.handle.api().budgets.bodies.clone();
    let mut reader = MessageReader::new(input, budget, peer.address);
    // `?` handles only I/O errors. If the request is too large, `answer` fails with that error,
    // which is then sent to the agent.
    let request_or_too_large = reader.value(REQUEST_BYTES_MAX).await?;

    let (header, archive) = match answer(&port, peer, request_or_too_large, &mut reader).await {
        Ok(response) => (
            SnapshotResponse {
                error: String::new(),
                meta: response.meta(),
            },
            response.reply.stream,
        ),
        Err(error) => (
            SnapshotResponse {
                error: error.to_string(),
                meta: QueryMeta::default(),
            },
            None,
        ),
    };

    write_in_time(&mut writer, &msgpack::encode(&header).map_err(invalid)?).await?;
    if let Some(mut archive) = archive {
        while let Some(frame) = archive.frame().await {
            write_in_time(&mut writer, &frame?.into_data().unwrap_or_default()).await?;
        }
    }
    timeout(SILENCE_MAX, writer.shutdown()).await??;

    // If this server has refused a restore, the Consul agent may still be sending the archive, and
    // reads our error only after it has sent everything. So read and discard the remaining bytes.
    let discard = async {
        while reader.raw().await?.is_some() {}
        Ok(())
    };
    timeout(SILENCE_MAX, discard).await?
}

/// Carries out a save or a restore by calling the HTTP route. For a restore, `reader` supplies the
/// archive.
async fn answer(
    port: &Port,
    peer: Arc<Peer>,
    request: Result<Bytes, RpcError>,
    reader: &mut MessageReader<impl AsyncRead + Unpin>,
) -> Result<RouteResponse, RpcError> {
    let request = request?;
    let local_api = port.handle.api();
    let SnapshotRequest { op } = msgpack::decode(&request)?;
    dispatch::wait_until_serving(&local_api).await?;
    let context =
        dispatch::context(local_api, peer, "Snapshot", CallOptions::of(&request)?).await?;
    let response = match op {
        SAVE => RouteRequest::get(&context, PATH).send().await,
        RESTORE => {
            let (sender, parts) = mpsc::channel(PARTS_WAITING_MAX);
            let request = RouteRequest::new(&context, Method::PUT, PATH);
            tokio::select! {
                response = request.body(RequestBody::Parts(parts)).send() => response,
                never = forward_archive(reader, sender) => never,
            }
        }
        _ => return Err(RpcError::failed(format!("unrecognized snapshot op {op}"))),
    };
    response.check()?;
    Ok(response)
}

/// Forwards a snapshot archive from the agent to the HTTP handler that restores it.
///
/// This function never returns. The caller runs it and the handler in one `select!`, so returning
/// would cancel the handler, which keeps working after the last chunk.
async fn forward_archive<T>(
    reader: &mut MessageReader<impl AsyncRead + Unpin>,
    parts: mpsc::Sender<io::Result<Bytes>>,
) -> T {
    while let Some(part) = reader.raw().await.transpose() {
        let has_failed = part.is_err();
        let is_receiver_gone = parts.send(part).await.is_err();
        if is_receiver_gone || has_failed {
            break;
        }
    }
    drop(parts);
    std::future::pending().await
}

/// Writes `bytes`, and fails if the agent does not take them within `SILENCE_MAX`.
async fn write_in_time(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    timeout(SILENCE_MAX, writer.write_all(bytes)).await?
}
