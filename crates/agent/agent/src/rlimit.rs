//! Divides the files that this process may open between connections, probes and everything else.
//! A probe is one run of a health check.

use tribune_agent_core::ProbesMax;
use tribune_http_server::server::CONNECTIONS_MAX;
use tribune_os::process::limits::open_files_max;

/// The file descriptors that are reserved for the log, snapshots, DNS, probes and the listeners.
const DESCRIPTORS_RESERVED: u64 = 256;

/// The HTTP API gets at most one thread for this many file descriptors that the process may open.
const DESCRIPTORS_PER_HTTP_THREAD: u64 = 512;

/// Returns how many connections the agent can accept and still have file descriptors for the rest
/// of its work, such as the log.
pub fn connections_max() -> usize {
    connections_within(open_files_max())
}

/// Returns how many connections the agent may accept if the process may open at most `descriptors`
/// files. `None` means that there is no limit on open files.
fn connections_within(descriptors: Option<u64>) -> usize {
    let Some(descriptors) = descriptors else {
        return CONNECTIONS_MAX;
    };
    // Set `DESCRIPTORS_RESERVED` file descriptors aside for other work, but always leave at least
    // half of all descriptors for connections.
    let for_connections = descriptors
        .saturating_sub(DESCRIPTORS_RESERVED)
        .max(descriptors / 2);
    usize::try_from(for_connections)
        .unwrap_or(usize::MAX)
        .min(CONNECTIONS_MAX)
}

/// Returns how many threads may serve the HTTP API. Each takes four of the reserved descriptors, so
/// a low limit on open files reduces the number, down to none.
pub fn http_threads_max() -> usize {
    http_threads_within(open_files_max())
}

fn http_threads_within(descriptors: Option<u64>) -> usize {
    let threads = descriptors.map_or(u64::MAX, |count| count / DESCRIPTORS_PER_HTTP_THREAD);
    usize::try_from(threads).unwrap_or(usize::MAX)
}

/// Returns how many health check probes may run at once. A low limit on open files reduces the
/// number, so that the probes fit into the reserved descriptors.
pub fn probes_max() -> ProbesMax {
    probes_within(open_files_max())
}

fn probes_within(descriptors: Option<u64>) -> ProbesMax {
    let default = ProbesMax::DEFAULT;
    let Some(descriptors) = descriptors else {
        return default;
    };
    // Health checks have separate limits on concurrent runs, so that slow checks cannot hold up the
    // others. `quick` is for network checks whose last run took less than a second, `slow` is for
    // checks that took longer, and `programs` is for checks that start a process. Cap each limit at
    // a sixteenth of the file descriptors, or at `PROBES_MIN` if that is more.
    let share = usize::try_from(descriptors / 16)
        .unwrap_or(usize::MAX)
        .max(PROBES_MIN);
    ProbesMax {
        quick: default.quick.min(share),
        slow: default.slow.min(share),
        programs: default.programs.min(share),
    }
}

/// The lower bound for concurrent probes. With fewer, health checks would delay each other.
const PROBES_MIN: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_use_the_file_descriptors_that_connections_leave() {
        assert_eq!(probes_within(None), ProbesMax::DEFAULT);
        assert_eq!(probes_within(Some(65_536)), ProbesMax::DEFAULT);
        let few = probes_within(Some(1024));
        assert_eq!(
            few,
            ProbesMax {
                quick: 64,
                slow: 64,
                programs: 64
            }
        );
    }

    #[test]
    fn few_files_allow_only_few_threads() {
        assert_eq!(http_threads_within(Some(256)), 0);
        assert_eq!(http_threads_within(Some(1024)), 2);
        assert_eq!(http_threads_within(None), usize::MAX);
    }

    #[test]
    fn connections_leave_files_for_the_rest() {
        for (descriptors, expected) in [
            (None, CONNECTIONS_MAX),
            (Some(1_000_000), CONNECTIONS_MAX),
            (Some(1024), 768),
            (Some(300), 150),
        ] {
            assert_eq!(connections_within(descriptors), expected, "{descriptors:?}");
        }
    }
}
