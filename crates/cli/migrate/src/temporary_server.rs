//! A server process that exists only for a rehearsal or a conversion.
//!
//! Invariant: the process ends, and its directory is deleted, even if this program is killed.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A server process that is killed when this value is dropped, or when our own process dies.
pub(crate) struct TemporaryServer {
    pub process: Child,
    /// A shell that kills the server if our process dies. `None` on a machine without a shell.
    watchdog: Option<Child>,
}

impl TemporaryServer {
    /// Starts the watchdog, which kills `process` and deletes `temp_dir` when its standard input
    /// closes, as happens when our process dies. It has its own process group, so that it survives
    /// if ours is killed.
    pub fn watch(process: Child, temp_dir: &Path) -> TemporaryServer {
        const SCRIPT: &str = r#"read -r _; kill -9 "$1"; sleep 1; rm -rf -- "$2""#;
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", SCRIPT, "sh", &process.id().to_string()])
            .arg(temp_dir)
            .process_group(0);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        TemporaryServer {
            process,
            watchdog: command.spawn().ok(),
        }
    }
}

impl Drop for TemporaryServer {
    fn drop(&mut self) {
        for child in self.watchdog.iter_mut().chain([&mut self.process]) {
            // Errors are ignored, because the process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_and_its_data_go_when_the_command_dies() {
        let folder = tempfile::tempdir().unwrap();
        let process = Command::new("sleep").arg("60").spawn().unwrap();
        let mut server = TemporaryServer::watch(process, folder.path());
        // `wait` closes the watchdog's input, as the end of this process would.
        server.watchdog.as_mut().unwrap().wait().unwrap();
        assert!(!server.process.wait().unwrap().success());
        assert!(!folder.path().exists());
    }
}
