//! Helpers for reading and reporting numbers, shared by the Linux and the portable implementation.

/// The time that a processor has spent in each state since boot, in the kernel's clock ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticks {
    pub user: u64,
    pub system: u64,
    pub idle: u64,
    pub iowait: Option<u64>,
    pub all: u64,
}

/// Reads a system file. Returns an empty string if the file is missing or unreadable.
pub(super) fn read(path: &str) -> String {
    crate::files::read_lossy(path).unwrap_or_default()
}

/// Returns `part` as a percentage of `whole`, or 0 if `whole` is 0.
pub(super) fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        count_as_f64(part) * 100.0 / count_as_f64(whole)
    }
}

/// Converts a count to a float. Counts above 2^53 are rounded.
#[expect(clippy::cast_precision_loss, reason = "shown numbers are floats")]
pub fn count_as_f64(count: impl TryInto<u64>) -> f64 {
    count.try_into().unwrap_or(u64::MAX) as f64
}
