//! What a server remembers from one diagnosis to the next.

mod handover;
mod history;
mod known_services;
mod server_states;

pub use self::handover::{Handover, Terms};
pub use self::history::History;
