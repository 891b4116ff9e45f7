//! Where a scheduled backup goes: into a directory, or to a command.
//!
//! Invariants: a file gets its final name only when it is complete and durable. Old backups are
//! deleted only after a new one has been stored.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tribune_base::task::spawn_blocking;
use tribune_config::runtime::BackupConfig;
use tribune_os::files::{sync_all, sync_data};
use tribune_os::posix::fs::ioctl_fionread;
use tribune_state::age_clock::AgeClock;

use super::ArchiveParts;
use super::retention::{BackupName, delete_old, files};

/// At most this many bytes of a failed backup command's output are logged.
const OUTPUT_BYTES_MAX: usize = 1024;
/// The suffix of a backup file that is still being written.
const INCOMPLETE: &str = ".incomplete";

/// Creates the backup directory. Saving a backup does not create it again: if the directory
/// disappears later, its disk may be gone, and that should be an error.
pub(super) async fn prepare(config: &BackupConfig) {
    let Some(path) = &config.directory else {
        return;
    };
    let created = tokio::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .await;
    if let Err(error) = created {
        tracing::error!(path = %path.display(), %error, "cannot create the directory for backups");
    }
}

/// Stores a backup at the configured destination. Dropping the future kills the command or deletes
/// the incomplete file. `clock` is used to determine the age of earlier backups.
pub(super) async fn store(
    config: &BackupConfig,
    name: &BackupName,
    clock: Option<AgeClock>,
    parts: ArchiveParts,
) -> io::Result<()> {
    let (stored, destination) = match (&config.directory, config.command.split_first()) {
        (Some(path), _) => (
            to_directory(path, config, name, clock, parts).await,
            path.as_path(),
        ),
        (None, Some((program, arguments))) => {
            let mut command = Command::new(program);
            command
                .args(arguments)
                .env("TRIBUNE_BACKUP_NAME", &name.file);
            (to_command(command, parts).await, Path::new(program))
        }
        (None, None) => return Err(io::Error::other("backups have no destination")),
    };
    stored.map_err(|error| io::Error::other(format!("{}: {error}", destination.display())))
}

/// Writes the archive to a temporary file, gives that its final name, and deletes old backups.
async fn to_directory(
    directory: &Path,
    config: &BackupConfig,
    name: &BackupName,
    clock: Option<AgeClock>,
    mut parts: ArchiveParts,
) -> io::Result<()> {
    let path = directory.to_owned();
    let prefix = format!(".{}", name.prefix);
    let create = move || create_incomplete_file(&path, &prefix);
    let (file, temporary_path) = spawn_blocking(create).await??.into_parts();

    let mut file = tokio::fs::File::from_std(file);
    let mut unsynced_bytes = 0;
    while let Some(part) = parts.try_next().await? {
        file.write_all(&part).await?;
        unsynced_bytes += part.len() as u64;
        if unsynced_bytes >= tribune_archive::SYNC_BYTES {
            // `sync_data` blocks its thread until the data is on disk. So move the file to a thread
            // for blocking work, and take it back afterwards.
            file.flush().await?;
            let written = file.into_std().await;
            let sync = move || sync_data(&written).map(|()| written);
            file = tokio::fs::File::from_std(spawn_blocking(sync).await??);
            unsynced_bytes = 0;
        }
    }
    file.flush().await?;

    let file = file.into_std().await;
    let directory = directory.to_owned();
    let config = config.clone();
    let name = name.clone();
    let finish = move || {
        sync_all(&file)?;
        temporary_path.persist(directory.join(&name.file))?;
        sync_all(&File::open(&directory)?)?;
        if let Err(error) = delete_old(&directory, &config, &name, clock.as_ref()) {
            tracing::warn!(path = %directory.display(), %error, "cannot delete old backups");
        }
        Ok(())
    };
    spawn_blocking(finish).await?
}

/// Creates the temporary file for a new backup. First removes the incomplete files with the same
/// prefix, which a killed server has left behind.
fn create_incomplete_file(directory: &Path, prefix: &str) -> io::Result<tempfile::NamedTempFile> {
    for file in files(directory)? {
        if file.starts_with(prefix) && file.ends_with(INCOMPLETE) {
            let _ = fs::remove_file(directory.join(file));
        }
    }
    tempfile::Builder::new()
        .prefix(prefix)
        .suffix(INCOMPLETE)
        .tempfile_in(directory)
}

/// Runs a command, and sends the archive through a pipe to its standard input. Fails unless the
/// command reads the whole archive and succeeds.
async fn to_command(command: Command, mut parts: ArchiveParts) -> io::Result<()> {
    // The operator's backup command reads the archive from this pipe, and takes the closing of the
    // pipe for the end of the archive. So after an error, the command is killed before the pipe is
    // closed. Otherwise it could accept a truncated archive.
    let (write_end, read_end) = pipe::pipe()?;
    // `write_end` is set to `None` only once the whole archive has been sent. That closes the pipe,
    // and later shows that sending was complete.
    let mut write_end = Some(write_end);
    let read_end = read_end.into_blocking_fd()?;
    let mut output = Vec::new();
    let keep_output =
        |part: &[u8]| output.extend(part.iter().take(OUTPUT_BYTES_MAX - output.len()));
    // Keep a copy of the pipe's read end, to count the bytes that the command has left unread.
    let read_end_copy = read_end.try_clone()?;
    let send = async {
        while let (Some(part), Some(writer)) = (parts.try_next().await?, &mut write_end) {
            writer.write_all(&part).await?;
        }
        write_end = None;
        io::Result::Ok(())
    };
    let no_other_input = &[];
    let no_time_limit = Duration::MAX;
    let run = tribune_subprocess::run_with_stdin(
        command,
        read_end.into(),
        no_other_input,
        no_time_limit,
        keep_output,
    );
    // Sending and running proceed together. If sending succeeds, the `select!` goes on waiting for
    // the command. If sending fails, the `select!` drops `run`, which kills the command.
    // `write_end` lives outside of both futures, so the pipe closes only after that.
    let status = tokio::select! {
        Err(error) = send => return Err(error),
        status = run => status?,
    };
    // `status` is `None` only after a timeout, and there is no time limit here.
    if let Some(status) = status.filter(|status| !status.success()) {
        let output = String::from_utf8_lossy(&output);
        // The command's output may contain secrets. Log it, but keep it out of the returned error,
        // which any client can read.
        tracing::warn!(output = output.trim(), "the backup command has failed");
        return Err(io::Error::other(status.to_string()));
    }
    let has_sent_all = write_end.is_none();
    // `ioctl_fionread` returns the number of bytes that are still in the pipe.
    if !has_sent_all || ioctl_fionread(read_end_copy)? > 0 {
        return Err(io::Error::other(
            "the command exited before it read the whole archive",
        ));
    }
    Ok(())
}
