//! What a server remembers from one diagnosis to the next.

mod clock_offsets;
mod handover;
mod history;
mod known_services;
mod server_states;
mod starting_services;
mod unsteady_checks;

pub use self::handover::{Handover, Terms};
pub use self::history::History;
pub(crate) use self::starting_services::InstanceGroup;
