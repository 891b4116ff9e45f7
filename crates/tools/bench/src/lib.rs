//! The parts of the benchmarks that have unit tests: how figures are computed, compared and shown,
//! and the log of the baseline for durable writes. The cases belong to the program, in main.rs.

pub mod beats;
pub mod commits;
pub mod log_file;
pub mod machine_code;
pub mod recorded_counts;
pub mod report;
pub mod samples;
