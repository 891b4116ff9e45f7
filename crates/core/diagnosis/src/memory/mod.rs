//! What a server remembers from one diagnosis to the next.

mod clock_offsets;
mod handover;
mod history;
mod known_services;
mod repairs;
mod server_states;
mod starting_services;
mod unsteady_checks;

pub use self::handover::{Handover, Terms};
pub use self::history::History;
pub(crate) use self::starting_services::InstanceGroup;

/// Returns how long ago `then_ms` was. A time that lies in the future, because the clock was set
/// back, counts as equally far in the past, so that no wait lasts until the clock has caught up.
pub(crate) fn age_ms(then_ms: u64, now_ms: u64) -> u64 {
    now_ms.abs_diff(then_ms)
}
