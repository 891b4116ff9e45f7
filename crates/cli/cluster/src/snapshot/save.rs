//! `snapshot save`: writes a snapshot of the cluster to a file.
//!
//! Invariant: the file gets its final name only after it is complete, verified and durable.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;
use tribune_archive::ConsulVersion;
use tribune_cli_base::output::private_file;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_os::files::{sync_all, sync_data};

use super::download::LiveArchive;
use super::failed;

pub const COMMAND: Command = Command {
    name: "snapshot save",
    synopsis: "Saves the state of the cluster to a file",
    arguments: "[options] FILE",
    help: "
Saves a point-in-time snapshot while the cluster keeps running. Only the
file's owner can read it. If the cluster has no leader, add -stale.

    $ {program} snapshot save backup.snap
    $ {program} snapshot save -format=consul for-consul.snap
",
    flags: &[
        Flag::text(
            "append-filename",
            "What to add to the name of the file, separated by commas: version, dc, node, status.",
        ),
        Flag::text(
            "consul-version",
            "With -format=consul: the version of Consul that will restore the file, such as 1.8.7; \
             the newest by default. Data that this version cannot store is left out and listed.",
        ),
        Flag::text(
            "format",
            "The file format: tribune (the default), or consul for a file that Consul can restore.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const UNWRITABLE: &str = "Error writing unverified snapshot file";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let consul_version = requested_consul_version(flags)?;
    let path = file_name(console, flags)?;
    require_regular_file(&path)?;

    let mut archive = LiveArchive::open(console, flags)?;
    let mut file = temporary(&path, "unverified")?;
    copy(&mut archive, file.as_file_mut()).map_err(failed(UNWRITABLE))?;
    drop(archive);

    let meta = file.rewind().and_then(|()| tribune_archive::verify(&file));
    let meta = meta.map_err(failed("Error verifying snapshot file"))?;
    let index = meta.index;
    if let Some(version) = consul_version {
        let mut original = std::mem::replace(&mut file, temporary(&path, "converted")?);
        let losses =
            tribune_archive::convert_for_consul(&mut original, meta, version, file.as_file_mut())
                .map_err(failed("Error converting snapshot file"))?;
        for loss in &losses {
            console.error(&format!("Warning: {loss}"));
        }
    }
    persist(file, &path).map_err(failed("Error writing snapshot file"))?;
    console.line(&format!("Saved and verified snapshot to index {index}"));
    Ok(())
}

/// Returns the version of Consul that must be able to restore the file, or `None` if the file is to
/// have Tribune's format.
fn requested_consul_version(flags: &Parsed) -> Result<Option<ConsulVersion>, Failure> {
    let is_for_consul = match flags.text_or("format", "tribune") {
        "tribune" => false,
        "consul" => true,
        other => return Err(Failure::text(format!("Unknown format: {other}"))),
    };
    let version = match flags.given("consul-version") {
        Some(_) if !is_for_consul => {
            return Err(Failure::with_usage(
                "-consul-version needs -format=consul".to_owned(),
            ));
        }
        Some(text) => text
            .parse::<ConsulVersion>()
            .map_err(|why| Failure::text(why.to_string()))?,
        None => ConsulVersion::NEWEST,
    };
    Ok(is_for_consul.then_some(version))
}

/// Fails if `path` names something other than a regular file. The finished file is renamed to
/// `path`, which would replace a device such as /dev/stdout.
fn require_regular_file(path: &Path) -> Result<(), Failure> {
    let is_stream = path.as_os_str() == "-" || path.parent() == Some("/dev".as_ref());
    if is_stream || path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err(Failure::text(format!(
            "{UNWRITABLE}: {} is not a regular file",
            path.display()
        )));
    }
    Ok(())
}

/// Copies `archive` to `file`, and syncs the file after every `SYNC_BYTES`.
fn copy(archive: &mut impl Read, file: &mut File) -> io::Result<()> {
    while io::copy(&mut archive.take(tribune_archive::SYNC_BYTES), file)? > 0 {
        sync_data(file)?;
    }
    Ok(())
}

/// Creates a temporary file next to `path`. It is deleted when dropped, unless it is passed to
/// `persist`.
fn temporary(path: &Path, state: &str) -> Result<NamedTempFile, Failure> {
    let name = format!(
        "{}.{state}.tmp{}",
        path.display(),
        jiff::Timestamp::now().subsec_nanosecond()
    );
    private_file(Path::new(&name)).map_err(failed(&format!("{UNWRITABLE}: open {name}")))
}

/// Renames `file` to `path`, and makes both its contents and its new name durable.
fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    sync_all(file.as_file())?;
    file.persist(path)?;
    let directory = File::open(path.with_file_name("."))?;
    sync_all(&directory)
}

/// Returns the path to write to. The parts that `-append-filename` names are inserted before its
/// extension.
fn file_name(console: &mut Console, flags: &Parsed) -> Result<PathBuf, Failure> {
    let path = Path::new(super::path(flags)?);
    let Some(wanted) = flags.given("append-filename") else {
        return Ok(path.to_owned());
    };
    let client = console.client(flags)?;
    let agent = console.wait(client.agent().itself(), "Error connecting to Consul agent")?;
    let agent = serde_json::json!(agent);
    let agent_field = |pointer| {
        agent
            .pointer(pointer)
            .and_then(|value| value.as_str())
            .unwrap_or_default()
    };
    let status = if agent_field("/Stats/consul/leader") == "true" {
        "leader"
    } else {
        "follower"
    };
    let additions = [
        ("version", agent_field("/Config/Version")),
        ("dc", agent_field("/Config/Datacenter")),
        ("node", agent_field("/Config/NodeName")),
        ("status", status),
    ];
    let wanted: Vec<&str> = wanted.split(',').map(str::trim).collect();
    for word in &wanted {
        if !additions.iter().any(|(name, _)| name == word) {
            return Err(Failure::with_usage(format!(
                "Unknown part of -append-filename: {word}"
            )));
        }
    }
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    for (_, addition) in additions.iter().filter(|(word, _)| wanted.contains(word)) {
        name.push(format!("-{}", addition.replace('/', "_")));
    }
    Ok(path
        .with_file_name(name)
        .with_added_extension(path.extension().unwrap_or_default()))
}
