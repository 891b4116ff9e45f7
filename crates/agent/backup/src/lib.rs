//! Backups and restores, which move data between archives and the cluster. The file format is in
//! `tribune-archive`, and the rules for what a restore changes are in `tribune-state`.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod before_restore;
mod destination;
mod kept_tokens;
pub mod restore;
pub mod resync;
mod retention;
pub mod schedule;
pub mod tokens;

use std::io::{self, Write as _};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tribune_archive::Meta;
use tribune_base::clock::wall_ms;
use tribune_base::task::boxed;
use tribune_cluster::export::{Export, ExportHead};
use tribune_cluster::{Cluster as _, Read};
use tribune_config::runtime::BackupConfig;
use tribune_server::Server;
use tribune_state::{Caller, Source};

use self::retention::BackupName;

/// A stream of the bytes of an archive. If the stream yields an error, the archive is incomplete.
type ArchiveParts = BoxStream<'static, io::Result<Bytes>>;

/// Turns an export into a stream of archive bytes. The parts are compressed one at a time on
/// `long_work`, the runtime for long computations.
pub fn archive(export: Export, long_work: Handle) -> io::Result<ArchiveParts> {
    let ExportHead {
        index,
        term,
        bytes: size,
    } = export.head;
    let id = format!("{term}-{index}-{}", wall_ms());
    let writer = tribune_archive::begin(
        Vec::new(),
        Meta {
            id,
            size,
            index,
            term,
            // `begin` fills in the version.
            version: 0,
        },
    )?;
    // Each step yields some compressed bytes and the state for the next step. That state is the
    // writer with the remaining rows, or `None` once the archive is complete.
    let first_state = Some((writer, export.parts));
    let parts = stream::try_unfold(first_state, move |state| {
        let compress = async move {
            let Some((mut writer, mut rows)) = state else {
                return Ok(None);
            };
            // The compressor buffers its input, so feed it rows until it produces some output.
            while writer.output().is_empty() {
                let Some(part) = rows.next().await else {
                    let last_bytes = writer.finish()?;
                    let next_state = None;
                    return Ok(Some((last_bytes.into(), next_state)));
                };
                writer.write_all(&part.map_err(io::Error::other)?)?;
            }
            let compressed = std::mem::take(writer.output());
            let next_state = Some((writer, rows));
            Ok(Some((compressed.into(), next_state)))
        };
        // Compress on `long_work` instead of the runtime that polls this stream, and get the step's
        // result back through a channel.
        let (step_sender, step_receiver) = oneshot::channel();
        long_work.spawn(boxed(async move { drop(step_sender.send(compress.await)) }));
        async { step_receiver.await.map_err(io::Error::other)? }
    });
    Ok(parts.boxed())
}

/// Saves a backup of a server's state, and returns the name of its file.
async fn save(server: &Server, config: &BackupConfig, long_work: Handle) -> io::Result<String> {
    let read = Read {
        source: Source::Agent,
        ..Read::of(&Caller::Server)
    };
    let export = server.export(read).await.map_err(io::Error::other)?;
    let name = BackupName::new(server.view().system().cluster_id, export.head.index);
    let clock = server.view().system().age_clock.clone();
    destination::store(config, &name, clock, archive(export, long_work)?).await?;
    Ok(name.file)
}
