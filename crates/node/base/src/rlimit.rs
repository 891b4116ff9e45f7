//! Raises the limit of open files. The usual limit is 1,024, for programs that use `select`, and
//! 256 on macOS. A server or a proxy needs more, up to the hard limit.

use tribune_os::process::limits::raise_open_files;

/// The open file limit to ask for, which leaves ample room for all connections.
const DESCRIPTORS_WANTED: u64 = 65_536;

/// Raises the soft limit on open files towards the hard limit, and logs a warning if that fails.
pub fn raise() {
    if let Err(error) = raise_open_files(DESCRIPTORS_WANTED) {
        tracing::warn!(
            %error, wanted = DESCRIPTORS_WANTED,
            "cannot raise the open file limit: with many clients, connections are refused"
        );
    }
}
