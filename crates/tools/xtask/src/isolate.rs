//! Namespaces for test runs: a separate network with free ports and its own loopback, and processes
//! that end with the first of them.

use std::process::Command;
use std::time::Duration;

use crate::workspace;

/// Whether this user may create namespaces, as root usually may.
pub fn is_possible() -> bool {
    let mut probe = Command::new("unshare");
    probe
        .args(NAMESPACES)
        .args(["ip", "link", "set", "lo", "up"]);
    workspace::output(&mut probe).is_ok()
}

/// A command that runs a program in new namespaces, or without them if that is not allowed. It
/// kills the program after some time. The caller adds the program's arguments.
pub fn command(program: &str, limit: Duration) -> Command {
    let mut command = tribune_testkit::command("timeout");
    command
        .args(["--foreground", "--signal=KILL"])
        .arg(limit.as_secs().to_string());
    if is_possible() {
        command.arg("unshare").args(NAMESPACES);
        command.args(["sh", "-c", "ip link set lo up; \"$0\" \"$@\""]);
    }
    command.arg(program);
    command
}

/// Runs this tool again in new namespaces.
pub fn this_tool(limit: Duration) -> Command {
    // Not the path of this process: the build may have replaced that file.
    let xtask = workspace::target().join("debug").join("tribune-xtask");
    command(&xtask.display().to_string(), limit)
}

/// Separate networks and processes. All processes end with the first one.
const NAMESPACES: &[&str] = &["--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
