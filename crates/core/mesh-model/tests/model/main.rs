//! How the types of the mesh are decoded, stored and sent.

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

mod entries;
mod identity;
mod plan;
mod settings;
mod size;
