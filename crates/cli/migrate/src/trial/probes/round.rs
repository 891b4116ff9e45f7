//! The two rounds of a trial. Their names become part of the names of keys and services.

use std::fmt;

/// Says which program is the server while the probes run.
#[derive(Clone, Copy)]
pub(crate) enum Round {
    Consul,
    Tribune,
}

impl fmt::Display for Round {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Round::Consul => "before",
            Round::Tribune => "after",
        })
    }
}
