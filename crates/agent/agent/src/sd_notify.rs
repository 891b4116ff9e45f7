//! systemd's notify protocol: reports the state of the agent to the service manager.
//! Invariant: `READY=1` comes only after [`ready`], also if the agent reloads before.
//!
//! Source: the manual page sd_notify(3). Nothing is sent unless `NOTIFY_SOCKET` is set.

use std::os::unix::net::UnixDatagram;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::sleep;
use tribune_os::process::service_manager::{monotonic_micros, notify_address};

/// The timeout for one notification, so that a service manager that stops reading cannot block the
/// agent.
const SEND_TIME_MAX: Duration = Duration::from_secs(1);

/// True once the service manager knows that the agent is ready.
static IS_READY: AtomicBool = AtomicBool::new(false);

/// Tells the service manager that the agent is ready.
pub fn ready() {
    IS_READY.store(true, Relaxed);
    notify("READY=1");
    // An empty status clears the text that says what the agent is waiting for.
    waits_for("");
}

/// How often a starting agent asks the service manager to extend its startup timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(20);
/// The additional startup time that the agent asks the service manager for.
const EXTEND_TIME: Duration = Duration::from_secs(60);

/// Keeps the service manager from killing an agent that takes long to become ready. The agent may
/// be replaying a large Raft log. It may also be waiting for a server to become reachable, while it
/// already answers local requests.
pub async fn extend_start() {
    extend(notify).await;
}

/// Keeps asking systemd to extend the startup timeout, until the agent is ready. `send_state` sends
/// one message to systemd, and tests replace it.
async fn extend(send_state: impl Fn(&str)) {
    loop {
        sleep(EXTEND_INTERVAL).await;
        if IS_READY.load(Relaxed) {
            return;
        }
        send_state(&format!("EXTEND_TIMEOUT_USEC={}", EXTEND_TIME.as_micros()));
    }
}

/// Reports what the agent is waiting for, which `systemctl status` then shows.
pub fn waits_for(what: &str) {
    notify(&format!("STATUS={what}"));
}

/// Tells the service manager that the agent is shutting down.
pub fn stopping() {
    notify("STOPPING=1");
}

fn notify(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    if let Err(error) = send(&path, state) {
        tracing::debug!(%error, state, "cannot notify systemd");
    }
}

/// Reports that a reload begins. [`reloaded`] must follow.
pub fn reloading() {
    if IS_READY.load(Relaxed) {
        notify(&format!(
            "RELOADING=1\nMONOTONIC_USEC={}",
            monotonic_micros()
        ));
    }
}

/// Tells the service manager that a reload has finished, whether it succeeded or failed.
pub fn reloaded() {
    if IS_READY.load(Relaxed) {
        notify("READY=1");
    }
}

fn send(path: &std::ffi::OsStr, state: &str) -> std::io::Result<()> {
    let address = notify_address(path)?;
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIME_MAX))?;
    socket.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_long_start_gets_more_time_again_and_again() {
        let states = RefCell::new(Vec::new());
        let extends = extend(|state| states.borrow_mut().push(state.to_owned()));
        assert!(
            timeout(Duration::from_secs(3600), extends).await.is_err(),
            "it is not ready"
        );
        let states = states.into_inner();
        // Each extension is sent long before the previous one runs out.
        assert!(states.len() > 120, "{}", states.len());
        assert!(
            states
                .iter()
                .all(|state| state == "EXTEND_TIMEOUT_USEC=60000000")
        );
    }
}
