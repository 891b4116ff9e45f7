//! Backups and restores: between archives and the cluster. `tribune-archive` knows the files, and
//! the state knows what a restore changes.

mod destination;
pub mod restore;
pub mod resync;
pub mod schedule;

use std::io::{self, Write as _};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::runtime::Handle;
use tribune_archive::Meta;
use tribune_runtime::clock::wall_ms;
use tribune_runtime::export::{Export, ExportHead};

/// The bytes of an archive. After an error it is incomplete.
type ArchiveParts = BoxStream<'static, io::Result<Bytes>>;

/// Compresses one part after the other, on the threads for long work.
pub fn archive(export: Export, long_work: Handle) -> io::Result<ArchiveParts> {
    let ExportHead { index, term, bytes: size } = export.head;
    let id = format!("{term}-{index}-{}", wall_ms());
    let writer = tribune_archive::begin(Vec::new(), Meta { id, size, index, term, version: 0 })?;
    let parts = stream::try_unfold(Some((writer, export.parts)), move |state| {
        let next = long_work.spawn(async move {
            let Some((mut writer, mut rows)) = state else { return Ok(None) };
            while writer.output().is_empty() {
                match rows.next().await {
                    Some(part) => writer.write_all(&part.map_err(io::Error::other)?)?,
                    None => return Ok(Some((writer.finish()?.into(), None))),
                }
            }
            Ok(Some((std::mem::take(writer.output()).into(), Some((writer, rows)))))
        });
        async { next.await? }
    });
    Ok(parts.boxed())
}
