//! The DNS-01 challenge, and the wildcard certificates that only this challenge can validate.
//! The code that talks to DNS providers is not here: it implements [`solver::DnsSolver`].

pub(crate) mod records;
pub(crate) mod solver;
pub(crate) mod wildcards;
