//! Saves and restores backups of the cluster's state. Archives are streamed, so a large one does
//! not need more memory.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tribune_api::operator::backup::{BackupStatus, RestoreReport};

use crate::call::{Call, Read, Reply, Transport, optional};
use crate::download::Download;
use crate::error::Error;

/// The size of the parts in which an archive is uploaded.
const PART_BYTES: usize = 256 << 10;
/// The timeout of a restore, which is many times longer than the largest restore takes.
const RESTORE_TIME_MAX: Duration = Duration::from_secs(2 * 3600);

/// The API for backups, which [`crate::Client::snapshot`] returns.
#[derive(Debug)]
pub struct Snapshots<'a>(pub(crate) &'a Transport);

impl Snapshots<'_> {
    /// Downloads a backup archive of the current state.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut file = std::fs::File::create("backup.snap")?;
    /// let mut archive = client.snapshot().save().await?;
    /// while let Some(part) = archive.next().await? {
    ///     std::io::Write::write_all(&mut file, &part)?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The agent cannot be reached, or has no leader.
    pub async fn save(&self) -> Result<Download, Error> {
        Download::open(self.0, &Call::new("GET", "/v1/snapshot", "")).await
    }

    /// Replaces the cluster's state with the contents of an archive. A Consul agent returns an
    /// empty report.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.snapshot().restore(tokio::fs::File::open("backup.snap").await?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The archive is damaged, or the cluster cannot restore it.
    pub async fn restore(
        &self,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<RestoreReport, Error> {
        self.upload(Call::new("PUT", "/v1/snapshot", ""), archive)
            .await
    }

    /// Restores only the keys under `prefix` from an archive. Only Tribune serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let file = tokio::fs::File::open("backup.snap").await?;
    /// client.snapshot().restore_keys("web/", file).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Snapshots::restore`], and also if the archive contains no key under `prefix`.
    pub async fn restore_keys(
        &self,
        prefix: &str,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<RestoreReport, Error> {
        self.upload(
            Call::new("PUT", "/v1/snapshot/keys", "").with("prefix", prefix),
            archive,
        )
        .await
    }

    /// Restores only the ACL tokens, policies, roles and auth methods from an archive. Only Tribune
    /// serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.snapshot().restore_acl(tokio::fs::File::open("backup.snap").await?).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If the archive is damaged or has no tokens, or the agent does not answer.
    pub async fn restore_acl(
        &self,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<RestoreReport, Error> {
        self.upload(Call::new("PUT", "/v1/snapshot/acl", ""), archive)
            .await
    }

    /// Reads the status of scheduled backups, or returns `None` if no backups are scheduled. Only
    /// Tribune serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let is_late = client.snapshot().schedule().await?.is_none_or(|status| status.is_late);
    /// # Ok(()) }
    /// ```
    pub fn schedule(&self) -> Read<Option<BackupStatus>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/operator/backup", ""),
            optional,
        )
    }

    /// Streams `archive` as the body of `call`, and asks the agent for a report of the restore.
    pub(crate) async fn upload(
        &self,
        call: Call,
        archive: impl AsyncRead + Unpin + Send + 'static,
    ) -> Result<RestoreReport, Error> {
        let parts = stream::try_unfold(archive, |mut archive| async {
            let mut part = BytesMut::with_capacity(PART_BYTES);
            let bytes_read = archive.read_buf(&mut part).await?;
            if bytes_read == 0 {
                return io::Result::Ok(None);
            }
            Ok(Some((Frame::data(part.freeze()), archive)))
        });
        let call = Call {
            time_max: Some(RESTORE_TIME_MAX),
            ..call.with_bare("report")
        };
        let body = StreamBody::new(parts).boxed_unsync();
        let reply = self.0.upload(&call, body).await?.success()?;
        restore_report(&reply)
    }
}

/// Decodes the reply to a restore, which is empty if it comes from a Consul agent. This function is
/// separate from the generic `upload`, so that all callers share one decoder.
fn restore_report(reply: &Reply) -> Result<RestoreReport, Error> {
    if reply.body.is_empty() {
        Ok(RestoreReport::default())
    } else {
        reply.json()
    }
}
