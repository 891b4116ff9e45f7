//! The resources of this process.

use rustix::process::{Resource, getrlimit};

/// The resources that this process uses. A value is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Process {
    pub resident_bytes: Option<f64>,
    pub virtual_bytes: Option<f64>,
    pub cpu_s: Option<f64>,
    pub fds: Option<f64>,
    pub fds_max: Option<f64>,
    pub start_unix_s: Option<f64>,
}

/// Returns the limit on open file descriptors, or `None` if there is no limit.
pub(super) fn descriptors_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}
