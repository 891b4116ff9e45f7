//! How a start finds out for how long the agent was not running.

use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

use tribune_agent_core::{Downtime, HEARTBEAT_FILE, REGISTRATIONS_FILE};
use tribune_local_services::heartbeat::{establish_downtime, record_now};
use tribune_os::clock::unix_time;

#[test]
fn the_file_decides_the_downtime() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    assert_eq!(establish_downtime(path), Downtime::Brief);

    let registrations = File::create(path.join(REGISTRATIONS_FILE)).unwrap();
    fs::remove_file(path.join(HEARTBEAT_FILE)).unwrap();
    assert_eq!(establish_downtime(path), Downtime::Brief);

    registrations
        .set_modified(UNIX_EPOCH + Duration::from_secs(1))
        .unwrap();
    fs::remove_file(path.join(HEARTBEAT_FILE)).unwrap();
    assert_eq!(establish_downtime(path), Downtime::Reboot);
    // A start that fails has already written the registrations again.
    registrations
        .set_modified(UNIX_EPOCH + unix_time())
        .unwrap();
    assert_eq!(establish_downtime(path), Downtime::Reboot);

    record_now(path);
    assert_eq!(establish_downtime(path), Downtime::Brief);
    fs::write(path.join(HEARTBEAT_FILE), "").unwrap();
    assert_eq!(establish_downtime(path), Downtime::Reboot);
}
