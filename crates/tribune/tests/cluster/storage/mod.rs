//! The data directory survives crashes, power cuts, full disks and missing files.

mod crashes;
pub mod full_disk;
mod missing_files;
mod power_cuts;
