//! Streams a long or endless response body. Only one chunk of it is in memory at a time.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;

use crate::call::{Call, Transport};
use crate::connection::Connection;
use crate::error::Error;

/// A response body that arrives in chunks, as [`crate::Client::download`] returns it. Dropping it
/// cancels the request.
///
/// ```no_run
/// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
/// let first_part = client.download("/v1/agent/monitor").await?.next().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Download {
    body: Incoming,
    path: String,
    /// Keeps the connection open until the download is dropped.
    _connection: Connection,
}

impl Download {
    /// Sends the request and waits for the response's headers. Any status but 200 is an error.
    pub(crate) fn open<'a>(
        transport: &'a Transport,
        call: &'a Call,
    ) -> BoxFuture<'a, Result<Download, Error>> {
        Box::pin(async move {
            let (connection, response) = transport.open(call).await?;
            let (head, body) = response.into_parts();
            if head.status == 200 {
                return Ok(Download {
                    body,
                    path: call.path.clone(),
                    _connection: connection,
                });
            }
            let collected = Limited::new(body, REFUSAL_BYTES_MAX).collect().await;
            // If the body cannot be read, the error still reports the status.
            let message = collected.map(|body| body.to_bytes()).unwrap_or_default();
            transport.note_refusal(head.status, &message);
            Err(Error::refusal(head.status.as_u16(), &message))
        })
    }

    /// Returns the next chunk of the body, or `None` at its end.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut log = client.download("/v1/agent/monitor").await?;
    /// while let Some(part) = log.next().await? {
    ///     print!("{}", String::from_utf8_lossy(&part));
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The connection broke.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| Error::Transport {
                method: "Get",
                url: self.path.clone(),
                cause: error.into(),
            })?;
            // A frame without data holds HTTP trailers, which are skipped.
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }
}

/// Limits how much of an error response is read. An agent's error message is normally one line.
const REFUSAL_BYTES_MAX: usize = 64 * 1024;
