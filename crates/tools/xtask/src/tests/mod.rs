//! Tests of files that belong to no crate.

mod ci;
mod limits;
mod paths;
mod release;
mod suites;
