//! `debug`: collects the information needed to diagnose a problem of an agent in one archive.
//!
//! Invariant: the archive contains no stored values and no secrets, and at most [`FILE_BYTES_MAX`]
//! for each target. A target is one kind of data, such as the log or the metrics.

mod capture;
pub mod redact;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use tempfile::TempDir;
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::private_file;
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::io_text;

use self::capture::{Capture, Timing};

pub const COMMAND: Command = Command {
    name: "debug",
    synopsis: "Collects metrics, logs and profiles in an archive",
    help: "
Records an agent's metrics, log and profiles for a while, and writes them to
an archive with its routes and its configuration. Press Ctrl-C to stop early
and keep what has been captured.

    $ {program} debug -duration=1m

Secrets are removed from the configuration, but the log contains the names of
keys and services. Profiles are captured only if the agent has enable_debug
set.
",
    flags: &[
        Flag::bool(
            "archive",
            "Write a tar.gz file instead of a directory; true by default.",
        ),
        Flag::list(
            "capture",
            "Capture only this: agent, host, members, metrics, logs or pprof; may be repeated. By \
             default, everything is captured.",
        ),
        Flag::text(
            "duration",
            "How long to capture: 10s to 1h, and 5m by default.",
        ),
        Flag::text(
            "interval",
            "The time between profiles: at least 5s, and 30s by default.",
        ),
        Flag::text(
            "output",
            "The name of the archive, without .tar.gz. By default, the name contains the current \
             time.",
        ),
    ],
    word_rule: WordRule::CountedByCommand,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// The size limit for each kind of data in the debug archive, such as the log, the metrics, or all
/// profiles together.
const FILE_BYTES_MAX: usize = 64 << 20;
const TARGETS: [&str; 6] = ["agent", "host", "members", "metrics", "logs", "pprof"];
const DURATION_DEFAULT: Duration = Duration::from_secs(300);
const DURATION_MIN: Duration = Duration::from_secs(10);
const DURATION_MAX: Duration = Duration::from_secs(3600);
const INTERVAL_DEFAULT: Duration = Duration::from_secs(30);
const INTERVAL_MIN: Duration = Duration::from_secs(5);

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let timing = timing(flags)?;
    let Timing { duration, interval } = timing;
    if !flags.words.is_empty() {
        return Err(Failure::text(
            "==> debug: Too many arguments provided, expected 0",
        ));
    }
    let targets = targets(flags)?;
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H-%M-%SZ");
    let default_name = format!("{}-debug-{now}", console.program());
    let name = flags
        .text_or("output", &default_name)
        .trim_end_matches('/')
        .trim_end_matches(".tar.gz");
    // `-archive` is true by default.
    let is_archive = flags.text("archive").is_none() || flags.bool("archive");
    let path = PathBuf::from(if is_archive {
        format!("{name}.tar.gz")
    } else {
        name.to_owned()
    });

    if path.exists() {
        return Err(invalid(&format!("{} exists already", path.display())));
    }
    let unwritable = |error: io::Error| {
        Failure::text(format!(
            "Error writing {}: {}",
            path.display(),
            io_text(&error)
        ))
    };
    let folder = private_folder_beside(&path).map_err(unwritable)?;

    let client = console.client(flags)?;
    console.wait(
        client.agent().itself(),
        "Capture validation failed: error querying the agent",
    )?;
    console.line(&format!(
        "Capturing {} for up to {duration:?}",
        targets.join(", ")
    ));
    let capture = Capture::new(client, folder.path(), &targets, timing);
    runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        tokio::select! {
            () = capture.all() => {}
            _ = signals.next() => console.line("Interrupted: saving what was captured"),
        }
        Ok(())
    })?;
    for problem in capture.problems.into_inner() {
        console.error(&format!("Incomplete: {problem}"));
    }

    let index = json!({
        "Duration": format!("{duration:?}"),
        "Interval": format!("{interval:?}"),
        "Targets": targets,
    });
    std::fs::write(folder.path().join("index.json"), index.to_string()).map_err(unwritable)?;
    let saved = if is_archive {
        pack(folder.path(), Path::new(name), &path)
    } else {
        std::fs::rename(folder.path(), &path)
    };
    saved.map_err(unwritable)?;
    console.line(&format!("Saved debug archive: {}", path.display()));
    Ok(())
}

/// Creates a temporary directory that only its owner can read, in the same directory as `path`.
fn private_folder_beside(path: &Path) -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    builder.tempdir_in(path.with_file_name("."))
}

/// Reads and validates `-duration` and `-interval`.
fn timing(flags: &Parsed) -> Result<Timing, Failure> {
    let duration = flags.duration("duration")?.unwrap_or(DURATION_DEFAULT);
    let interval = flags
        .duration("interval")?
        .unwrap_or(duration.min(INTERVAL_DEFAULT));
    if !(DURATION_MIN..=DURATION_MAX).contains(&duration) {
        return Err(invalid("the duration must be between 10s and 1h"));
    }
    if !(INTERVAL_MIN..=duration).contains(&interval) {
        return Err(invalid("the interval must be between 5s and the duration"));
    }
    Ok(Timing { duration, interval })
}

/// Returns the targets that `-capture` names, or all targets without that flag.
fn targets(flags: &Parsed) -> Result<Vec<&str>, Failure> {
    let mut targets = Vec::new();
    for name in flags
        .list("capture")
        .iter()
        .flat_map(|list| list.split(','))
    {
        // Older versions of Consul use the name `cluster` for the target `members`.
        let target = if name == "cluster" { "members" } else { name };
        if !TARGETS.contains(&target) {
            return Err(invalid(&format!("target not found: {target}")));
        }
        targets.push(target);
    }
    if targets.is_empty() {
        return Ok(TARGETS.into());
    }
    Ok(targets)
}

fn invalid(why: &str) -> Failure {
    Failure::text(format!("Capture validation failed: {why}"))
}

/// Writes `folder` to the archive `to`, as a directory named after the last component of `name`.
fn pack(folder: &Path, name: &Path, to: &Path) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(private_file(to)?, Compression::default()));
    archive.append_dir_all(name.file_name().unwrap_or_default(), folder)?;
    let encoder = archive.into_inner()?;
    let file = encoder.finish()?;
    // `file` deletes itself when it is dropped, so an error above leaves no incomplete archive
    // behind. The archive is complete, so keep it.
    file.keep()?;
    Ok(())
}
