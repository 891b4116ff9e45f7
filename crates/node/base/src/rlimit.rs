//! Raises the limit of open files. The usual limit is 1,024, for programs that use `select`, and
//! 256 on macOS. A server or a proxy needs more, up to the hard limit.

use tribune_os::process::limits::raise_open_files;

/// The wanted limit: enough for all connections and more.
const DESCRIPTORS_WANTED: u64 = 65_536;

/// Raises the soft limit towards the hard one.
pub fn raise() {
    if let Err(error) = raise_open_files(DESCRIPTORS_WANTED) {
        tracing::warn!(
            %error, wanted = DESCRIPTORS_WANTED,
            "cannot raise the open file limit: with many clients, connections are refused"
        );
    }
}
