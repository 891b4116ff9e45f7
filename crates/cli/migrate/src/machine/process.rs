//! Finds out how a running agent was started, and kills it. This reads `/proc`, so it needs Linux.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use serde_json::Value as Json;
use tribune_config::in_place::{ConsulProgram, LogStore};
use tribune_config::{AgentArgs, Loaded, Machine};
use tribune_os::posix::{Errno, Pid, Signal, kill_process};
use tribune_os::process::is_running;

use super::about;
use super::protocol::Inspection;

/// How long a killed process may take to end, as when it waits for its disk.
const EXIT_TIME_MAX: Duration = Duration::from_secs(10);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Describes the agent `pid`, whose data directory is `dir`.
pub(super) fn inspect(pid: i32, dir: &Path) -> io::Result<Inspection> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let working_dir = link_target(&process.join("cwd"))?;
    // The agent's relative paths must mean the same here. All other requests use absolute paths.
    env::set_current_dir(&working_dir).map_err(about(&working_dir))?;
    let args = agent_arguments(&fs::read(process.join("cmdline"))?)?;
    let loaded = tribune_config::load(&args, &Machine).map_err(|errors| {
        io::Error::other(format!(
            "Tribune does not accept its configuration: {errors}"
        ))
    })?;

    let program = ConsulProgram {
        path: link_target(&process.join("exe"))?,
        config_paths: args
            .config_paths
            .iter()
            .map(|path| working_dir.join(path))
            .collect(),
        datacenter: loaded.config.node.datacenter.clone(),
        log_store: log_store(&process)?,
    };
    let mut warnings = Vec::new();
    if !loaded.unused.is_empty() {
        let keys = loaded.unused.join(", ");
        warnings.push(format!("these settings have no effect in Tribune: {keys}"));
    }
    Ok(Inspection {
        program,
        settings: effective_settings(&loaded, dir),
        warnings,
    })
}

/// Parses the part of a command line after the word `agent`.
fn agent_arguments(command_line: &[u8]) -> io::Result<AgentArgs> {
    let text = String::from_utf8_lossy(command_line);
    let words = text.split_terminator('\0');
    let flags = words.skip_while(|word| *word != "agent").skip(1);
    let flags: Vec<String> = flags.map(str::to_owned).collect();
    tribune_config::parse_agent_args(&flags).map_err(|error| {
        io::Error::other(format!("Tribune does not accept its command line: {error}"))
    })
}

/// Reads a link in `/proc`. Linux marks the path of a file that has been replaced since it was
/// opened, as by an upgrade, and that mark is dropped.
fn link_target(link: &Path) -> io::Result<PathBuf> {
    let target = fs::read_link(link).map_err(about(link))?;
    let replaced = target
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map_or(target.clone(), PathBuf::from))
}

/// Tells the format by the process's open files, because an unused log in the other format may
/// still be on the disk.
fn log_store(process: &Path) -> io::Result<LogStore> {
    let is_wal = fs::read_dir(process.join("fd"))?
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .any(|file| file.ends_with(super::raft_files::WAL_LOCK_FILE));
    Ok(if is_wal {
        LogStore::Wal
    } else {
        LogStore::BoltDb
    })
}

/// Returns the agent's settings, with the gossip key and the default token that it has saved in
/// `dir`. Those take precedence over the files.
fn effective_settings(loaded: &Loaded, dir: &Path) -> BTreeMap<String, Json> {
    let mut settings = BTreeMap::new();
    for (row, value) in loaded.settings.rows() {
        settings.insert(row.key.to_owned(), value.clone());
    }
    let saved = |file: &str, pointer: &str| {
        let content: Json = serde_json::from_slice(&fs::read(dir.join(file)).ok()?).ok()?;
        let value = content.pointer(pointer)?.as_str()?;
        (!value.is_empty()).then(|| Json::from(value))
    };
    if !loaded.config.join.disable_keyring_file
        && let Some(key) = saved("serf/local.keyring", "/0")
    {
        settings.insert("encrypt".to_owned(), key);
    }
    if loaded.config.security.acl_token_persistence
        && let Some(token) = saved("acl-tokens.json", "/default")
    {
        settings.insert("acl.tokens.default".to_owned(), token);
    }
    settings
}

/// Kills a process. Any other signal would let an agent leave its cluster, which deletes its node.
pub(super) fn kill(pid: i32) -> io::Result<()> {
    let id = process_id(pid).ok_or_else(|| io::Error::other(format!("{pid} is no process id")))?;
    match kill_process(id, Signal::KILL) {
        Ok(()) | Err(Errno::SRCH) => {}
        Err(error) => return Err(io::Error::other(format!("cannot kill {pid}: {error}"))),
    }
    let began = Instant::now();
    while is_running(id) {
        if began.elapsed() > EXIT_TIME_MAX {
            return Err(io::Error::other(format!("process {pid} does not end")));
        }
        thread::sleep(EXIT_POLL_INTERVAL);
    }
    Ok(())
}

pub(super) fn process_id(pid: i32) -> Option<Pid> {
    if pid > 0 { Pid::from_raw(pid) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_begin_after_the_word_agent() {
        let line = b"/usr/bin/consul\0agent\0-config-dir\0/etc/consul d\0-server\0";
        assert_eq!(
            agent_arguments(line).unwrap().config_paths,
            ["/etc/consul d"]
        );
        let error = agent_arguments(b"consul\0agent\0-unheard-of\0").unwrap_err();
        assert!(error.to_string().contains("unheard-of"), "{error}");
    }

    #[test]
    fn a_process_group_is_never_killed() {
        assert!(kill(0).is_err());
        assert!(kill(-1).is_err());
    }
}
