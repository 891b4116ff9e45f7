//! What both forms need to read numbers and to report them.

/// A processor's times since the start of the machine, in the kernel's unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticks {
    pub user: u64,
    pub system: u64,
    pub idle: u64,
    pub iowait: Option<u64>,
    pub all: u64,
}

/// A file of the system; empty if there is none.
pub(super) fn read(path: &str) -> String {
    crate::files::read_lossy(path).unwrap_or_default()
}

/// 0 if the whole is 0.
pub(super) fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        count_as_f64(part) * 100.0 / count_as_f64(whole)
    }
}

/// A count as a float, rounded above 2^53.
#[expect(clippy::cast_precision_loss, reason = "shown numbers are floats")]
pub fn count_as_f64(count: impl TryInto<u64>) -> f64 {
    count.try_into().unwrap_or(u64::MAX) as f64
}
