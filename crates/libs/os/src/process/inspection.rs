//! Finds out how another process was started, and which files it has open. This needs Linux.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A running process, as `/proc` describes it.
#[derive(Debug)]
pub struct ProcessDetails {
    pub program: PathBuf,
    /// The command line, beginning with the name by which the program was called.
    pub arguments: Vec<String>,
    pub working_dir: PathBuf,
    pub open_files: Vec<PathBuf>,
}

impl ProcessDetails {
    /// # Errors
    /// If the process has ended, belongs to another user, or the system is not Linux.
    pub fn read(pid: i32) -> io::Result<ProcessDetails> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let command_line = fs::read(process.join("cmdline"))?;
        let command_line = String::from_utf8_lossy(&command_line);
        let descriptors = fs::read_dir(process.join("fd"))?;
        Ok(ProcessDetails {
            program: link_target(&process.join("exe"))?,
            arguments: command_line
                .split_terminator('\0')
                .map(str::to_owned)
                .collect(),
            working_dir: link_target(&process.join("cwd"))?,
            open_files: descriptors
                .filter_map(|entry| link_target(&entry.ok()?.path()).ok())
                .collect(),
        })
    }
}

/// Linux marks the path of a file that has been replaced since it was opened, as by an upgrade.
/// This drops that mark.
fn link_target(link: &Path) -> io::Result<PathBuf> {
    let target = fs::read_link(link)?;
    let replaced = target
        .to_str()
        .and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(replaced.map_or(target.clone(), PathBuf::from))
}
