//! Code that the tests of several features share. It contains no tests.

pub mod calls;
pub mod cases;
pub mod loop_disk;
pub mod network;
pub mod tls;
pub mod write_history;
