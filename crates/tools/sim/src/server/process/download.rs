//! Copies a snapshot of another server, part by part, as the runtime does on a connection of its
//! own.

use std::time::Duration;

use tribune_replica::{Input, boot};
use tribune_storage::snapshot_file::read_part;
use tribune_storage::{SnapshotDownload, SnapshotError, SnapshotPart};

use super::state::RunningDownload;
use super::{disk_thread, inbox, life};
use crate::server::event::ServerEvent;
use crate::server::invariants::RuleResult;
use crate::server::machine::Server;
use crate::server::world::World;

/// The maximum length of a part. It is short, so that faults strike between two parts.
const PART_BYTES_MAX: usize = 8 << 10;

/// The copy fails after so many attempts in a row without a new part.
const ATTEMPTS_MAX: u32 = 20;

/// The time between two attempts.
const RETRY: Duration = Duration::from_secs(1);

/// Begins to copy a snapshot.
pub fn start(world: &mut World, server: usize, from: usize, index: u64, term: u64) {
    world.note(
        "download",
        index,
        format_args!("on {server} from {from} begins"),
    );
    if let Some(process) = &mut world.servers[server].process {
        process.download = Some(RunningDownload {
            from,
            index,
            term,
            begun: None,
            attempts: 0,
        });
        process.copied_from = Some(from);
    }
    schedule(world, server);
}

fn schedule(world: &mut World, server: usize) {
    let delay = world.network.delay() + world.rng.latency.around(world.setup.snapshot_call);
    world.server_after(server, delay, ServerEvent::SnapshotPart);
}

/// The next part arrives, unless the connection is broken.
pub fn part(world: &mut World, server: usize) -> RuleResult {
    let Some(process) = &mut world.servers[server].process else {
        return Ok(());
    };
    let Some(mut download) = process.download.take() else {
        return Ok(());
    };
    match request(world, server, &download) {
        Some(Ok(part)) => add(world, server, download, &part),
        Some(Err(SnapshotError::NotFound { .. })) => {
            end(world, server, download, "is gone");
            Ok(())
        }
        Some(Err(_)) | None if download.attempts < ATTEMPTS_MAX => {
            download.attempts += 1;
            if let Some(process) = &mut world.servers[server].process {
                process.download = Some(download);
            }
            world.server_after(server, RETRY, ServerEvent::SnapshotPart);
            Ok(())
        }
        Some(Err(_)) | None => {
            end(world, server, download, "is out of reach");
            Ok(())
        }
    }
}

/// Reads a part on the other server; none if that cannot be reached.
fn request(
    world: &mut World,
    server: usize,
    download: &RunningDownload,
) -> Option<Result<SnapshotPart, SnapshotError>> {
    let RunningDownload {
        from,
        index,
        term,
        begun,
        ..
    } = download;
    let now = world.now();
    let Server {
        process,
        host,
        disk,
        ..
    } = &world.servers[*from];
    let runs = process.is_some() && host.paused_until(now).is_none();
    if !runs || !world.network.connects(*from, server) {
        return None;
    }
    let offset = begun.as_ref().map_or(0, SnapshotDownload::offset);
    let part = read_part(disk, *index, *term, offset, PART_BYTES_MAX);
    let disk = disk.clone();
    if life::has_died(world, *from, &disk) {
        None
    } else {
        Some(part)
    }
}

/// Writes a part. The last one completes the file.
fn add(
    world: &mut World,
    server: usize,
    mut download: RunningDownload,
    part: &SnapshotPart,
) -> RuleResult {
    let mut disk = world.servers[server].disk.clone();
    let begun = match download.begun.take() {
        Some(begun) => Ok(begun),
        None => SnapshotDownload::new(download.index, download.term, part.file_bytes),
    };
    let written = begun.and_then(|mut begun| {
        begun.put(&mut disk, begun.offset(), &part.bytes)?;
        if begun.offset() < part.file_bytes {
            return Ok((Some(begun), None));
        }
        Ok((None, Some(begun.finish(&mut disk)?)))
    });
    let loaded = match written {
        Ok((Some(begun), _)) => {
            download.begun = Some(begun);
            download.attempts = 0;
            if let Some(process) = &mut world.servers[server].process {
                process.download = Some(download);
            }
            schedule(world, server);
            return has_died(world, server);
        }
        Ok((None, Some((meta, reader)))) => boot::load_snapshot(&disk, &meta, reader).ok(),
        Ok((None, None)) => None,
        Err(error) if error.is_fatal() => {
            disk_thread::exit(world, server, &error.to_string());
            return Ok(());
        }
        Err(_) => None,
    };
    if let Some(restored) = loaded {
        world.stats.count("snapshots copied", 1);
        world.note("download", download.index, format_args!("on {server} ends"));
        inbox::send(
            world,
            server,
            Input::SnapshotFetched(Some(Box::new(restored))),
        );
    } else {
        end(world, server, download, "cannot be written");
    }
    has_died(world, server)
}

fn has_died(world: &mut World, server: usize) -> RuleResult {
    let disk = world.servers[server].disk.clone();
    life::has_died(world, server, &disk);
    Ok(())
}

/// Gives the copy up.
fn end(world: &mut World, server: usize, download: RunningDownload, why: &str) {
    world.note(
        "download",
        download.index,
        format_args!("on {server} fails: it {why}"),
    );
    world.stats.count("snapshots not copied", 1);
    if let Some(begun) = download.begun {
        // The next copy removes the file if this call cannot.
        let _ = begun.cancel(&mut world.servers[server].disk);
    }
    inbox::send(world, server, Input::SnapshotFetched(None));
}
