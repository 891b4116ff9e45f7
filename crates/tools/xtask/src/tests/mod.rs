//! Tests of files that belong to no crate.

mod ci;
mod clippy;
mod libraries;
mod limits;
mod paths;
mod reference;
mod release;
mod suites;
