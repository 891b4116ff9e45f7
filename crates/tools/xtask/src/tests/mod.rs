//! Tests of files that belong to no crate.

mod ci;
mod limits;
mod release;
mod suites;
