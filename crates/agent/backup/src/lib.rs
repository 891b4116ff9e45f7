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
            version: 0,
        },
    )?;
    let parts = stream::try_unfold(Some((writer, export.parts)), move |state| {
        let compress = async move {
            let Some((mut writer, mut rows)) = state else {
                return Ok(None);
            };
            while writer.output().is_empty() {
                match rows.next().await {
                    Some(part) => writer.write_all(&part.map_err(io::Error::other)?)?,
                    None => return Ok(Some((writer.finish()?.into(), None))),
                }
            }
            let compressed = std::mem::take(writer.output());
            Ok(Some((compressed.into(), Some((writer, rows)))))
        };
        let (done, next) = oneshot::channel();
        long_work.spawn(boxed(async move { drop(done.send(compress.await)) }));
        async { next.await.map_err(io::Error::other)? }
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
