//! The signals of an agent, and its PID file.
//!
//! Source: Consul 2.1 documentation, "Leave a datacenter", `consul agent`: INT and TERM end the
//! agent, a second one at once; HUP reloads; USR1 prints the metrics to the standard error.

use std::io;
use std::path::{Path, PathBuf};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tribune_http_api::api::lifecycle::ReloadRequest;

use crate::reload::Reloader;

/// Receives the signals that the agent handles.
pub struct Signals {
    pub interrupt: Signal,
    pub terminate: Signal,
    pub hang_up: Signal,
    pub user_defined1: Signal,
}

impl Signals {
    /// Installs the signal handlers. From now on, these signals no longer terminate the process.
    ///
    /// # Errors
    /// If the operating system refuses to install a handler.
    pub fn listen() -> io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
            user_defined1: signal(SignalKind::user_defined1())?,
        })
    }

    /// Handles signals and reload requests until a signal stops the agent. Returns true if the
    /// agent should leave its cluster before it exits.
    pub async fn handle(
        &mut self,
        reloads: &mut mpsc::Receiver<ReloadRequest>,
        reloader: &mut Reloader,
    ) -> bool {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => {
                    return !reloader.loaded.config.role.skip_leave_on_interrupt;
                }
                _ = self.terminate.recv() => return reloader.loaded.config.role.leave_on_terminate,
                _ = self.user_defined1.recv() => print_metrics(reloader),
                _ = self.hang_up.recv() => {
                    // `reload` logs its own error.
                    let _ = reloader.reload().await;
                }
                () = reloader.file_changed() => {
                    let _ = reloader.reload().await;
                }
                Some(reply) = reloads.recv() => {
                    let _ = reply.send(reloader.reload().await);
                }
            }
        }
    }

    /// Waits for the next SIGINT or SIGTERM. Other signals stay pending.
    pub async fn end(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

#[expect(clippy::print_stderr, reason = "as Consul does on USR1")]
fn print_metrics(reloader: &Reloader) {
    let telemetry = &reloader.handle.api().monitoring.telemetry;
    eprint!("{}", tribune_api::visible::text(&telemetry.dump()));
}

/// The file that holds the process's id; dropping it removes the file.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes the PID file, replacing one that another process left behind.
    ///
    /// # Errors
    /// If the directory cannot be created, or the file cannot be written.
    pub fn write(path: &Path) -> io::Result<PidFile> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        std::fs::write(path, std::process::id().to_string())?;
        Ok(PidFile(path.to_owned()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pid_file_exists_while_the_process_runs() {
        let path = std::env::temp_dir()
            .join(format!("tribune-pid-{}", std::process::id()))
            .join("agent.pid");
        let file = PidFile::write(&path).unwrap();
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            std::process::id().to_string()
        );
        drop(file);
        assert!(!path.exists());
        std::fs::remove_dir(path.parent().unwrap()).unwrap();
    }
}
