//! The checks and conversions of the crate `operations`. They are part of this program, so that the
//! crate is compiled only once (ADR 42).

mod catalog;
mod join;
mod keyring;
mod session;
mod txn;
mod validation;
