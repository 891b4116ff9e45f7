//! What a server remembers from one diagnosis to the next.

mod clock_offsets;
mod handover;
mod history;
mod known_services;
mod server_states;
mod unsteady_checks;

pub use self::handover::{Handover, Terms};
pub use self::history::History;
