//! Opens a socket at the start of an agent, while an earlier process may still hold it.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Describes why the agent cannot listen on an address. `purpose` is the protocol, as in the name
/// of the flag that sets its port.
pub fn cannot_listen(address: &impl Display, purpose: &str) -> impl Fn(io::Error) -> String {
    move |error| {
        let hint = match error.kind() {
            io::ErrorKind::AddrInUse => format!(
                ". Another agent (Tribune or Consul) may be running: stop it, or choose another \
                 port with -{}-port",
                purpose.to_lowercase()
            ),
            _ => String::new(),
        };
        format!("cannot listen on {address} for {purpose}: {error}{hint}")
    }
}

/// How long a starting agent waits for an earlier process to release a socket. Even after
/// `kill -9`, the system needs a moment to end a process, and longer if it used much memory.
pub const ENDING_TIME_MAX: Duration = Duration::from_secs(5);

/// How long an agent waits for a port that is still in use, if the listener for that port is
/// optional. A previous agent process may still be exiting and about to release the port. The wait
/// is short, because the agent can run without the listener.
pub const ENDING_TIME_OPTIONAL: Duration = Duration::from_millis(300);

/// After a restart, the previous agent process may still be exiting, and hold a port or the lock on
/// the data directory. The new agent pauses this long between its attempts to acquire them.
pub const ENDING_INTERVAL: Duration = Duration::from_millis(50);

/// Opens a socket while the agent starts. If the address is in use, retries for `time_max`, because
/// an earlier process may still be exiting.
///
/// # Errors
/// The error of `open`: after `time_max` if the address is still in use, and otherwise immediately.
pub async fn open_at_start<T>(
    address: &impl Display,
    purpose: &str,
    time_max: Duration,
    mut open: impl AsyncFnMut() -> io::Result<T>,
) -> io::Result<T> {
    let deadline = Instant::now() + time_max;
    let mut is_reported = false;
    loop {
        match open().await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                if !is_reported {
                    is_reported = true;
                    report_address_in_use(address, purpose, time_max);
                }
                sleep(ENDING_INTERVAL).await;
            }
            result => return result,
        }
    }
}

fn report_address_in_use(address: &dyn Display, purpose: &str, time_max: Duration) {
    tracing::warn!(
        %address, purpose,
        "the address is in use, perhaps by a process that is exiting: retrying for {time_max:?}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_used_port_names_the_flag_for_another_one() {
        let text = |kind: io::ErrorKind| cannot_listen(&"127.0.0.1:8600", "DNS")(kind.into());
        let hint = "Another agent (Tribune or Consul) may be running: stop it, or choose another \
                    port with -dns-port";
        assert!(text(io::ErrorKind::AddrInUse).ends_with(hint));
        assert!(!text(io::ErrorKind::PermissionDenied).contains("agent"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_the_port_of_a_process_that_is_ending() {
        let open_after = async |attempts: u32| {
            let mut tries = 0;
            let began = Instant::now();
            let result = open_at_start(&"127.0.0.1:1", "HTTP", ENDING_TIME_MAX, async || {
                tries += 1;
                if tries > attempts {
                    Ok(())
                } else {
                    Err(io::ErrorKind::AddrInUse.into())
                }
            });
            (result.await.map_err(|error| error.kind()), began.elapsed())
        };
        assert_eq!(open_after(0).await, (Ok(()), Duration::ZERO));
        assert_eq!(open_after(3).await, (Ok(()), ENDING_INTERVAL * 3));
        let (refused, took) = open_after(u32::MAX).await;
        assert_eq!(refused, Err(io::ErrorKind::AddrInUse));
        assert!(took <= ENDING_TIME_MAX + ENDING_INTERVAL, "{took:?}");
        let denied = async || Err::<(), _>(io::ErrorKind::PermissionDenied.into());
        let began = Instant::now();
        let denied = open_at_start(&"127.0.0.1:1", "HTTP", ENDING_TIME_MAX, denied).await;
        assert_eq!(denied.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(
            began.elapsed(),
            Duration::ZERO,
            "only a port in use may become free"
        );
    }
}
