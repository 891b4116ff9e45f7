//! A power cut loses no acknowledged write. The test shuts down a real ext4 file system on a loop
//! device under the server. Needs root.

use std::path::Path;

use tribune_testkit::AgentCommand;

use crate::support::loop_disk::LoopDisk;
use crate::support::write_history::{History, load_until};
use crate::{env_number, program_path, start, temp_dir};

/// The number of power cuts; `TRIBUNE_POWER_CUTS` overrides it.
const CUTS: u64 = 3;

/// The size of the file system in MiB: space for a few segments of the log.
const DISK_MIB: u64 = 192;

/// Cuts the power `cuts` times. Returns how often an acknowledged write was lost, or None if the
/// disk cannot be created.
fn cuts(program: &Path, cuts: u64) -> Option<u64> {
    let base = temp_dir();
    let disk = LoopDisk::make(base.path(), DISK_MIB)?;
    let command = AgentCommand::server(program, &disk.mount.join("data"));
    let mut history = History::default();
    let mut lost = 0;
    for cut in 0..cuts {
        let agent = start(&command);
        if cut > 0 {
            lost += history.lost(&agent);
        }
        let address = agent.http;
        load_until(&mut history, address, 300 + cut * 37 % 500, || {
            disk.cut();
            agent.process.kill();
        });
        disk.unmount()?;
        disk.mount()?;
    }
    let agent = start(&command);
    lost += history.lost(&agent);
    agent.process.kill();
    Some(lost)
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
fn power_cuts_lose_no_acknowledged_write() {
    let count = env_number("TRIBUNE_POWER_CUTS", CUTS);
    let lost = cuts(&program_path(), count).expect("a disk on a loop device");
    println!("{count} power cuts, {lost} acknowledged writes lost");
    assert_eq!(lost, 0);
}
