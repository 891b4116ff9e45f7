//! Warns before a restore replaces this datacenter's data with a snapshot of another datacenter
//! that is still running.
//!
//! Invariant: without a terminal, this check never stops a restore.

use std::fs::File;
use std::io::{self, Seek as _};

use tribune_api::operator::datacenter::DatacenterStatus;
use tribune_archive::Origin;
use tribune_cli_base::console::runtime;
use tribune_cli_base::http::DATACENTERS_ROUTE;
use tribune_cli_base::{Console, Failure, Parsed, decode};
use tribune_client::{Client, raw};

/// Warns if the snapshot in `file` was taken in a different datacenter that is still running. The
/// operator probably meant to restore it there, and is about to overwrite the wrong datacenter's
/// data. On a terminal, this also asks for confirmation. Returns true if it has warned, and leaves
/// `file` positioned at its start.
///
/// A damaged snapshot causes neither a warning nor an error here, because the restore itself will
/// report the damage.
pub(super) fn check(
    console: &mut Console,
    flags: &Parsed,
    client: &Client,
    file: &mut File,
) -> Result<bool, Failure> {
    let must_confirm = console.input_is_terminal && !flags.bool("yes");
    // Consul does not warn about a snapshot from another datacenter. Scripts that invoke this
    // program as `consul` expect Consul's output, so they get no warning.
    if console.is_consul() && !must_confirm {
        return Ok(false);
    }
    let runtime = runtime()?;
    let Ok(datacenters) = runtime.block_on(client.catalog().datacenters().into_future()) else {
        return Ok(false);
    };
    // We want to warn if the snapshot comes from another datacenter that is still running. That is
    // impossible if the agent knows only one datacenter, so return early. The agent lists its own
    // datacenter first.
    let [local, _another, ..] = datacenters.as_slice() else {
        return Ok(false);
    };
    let target = flags.given("datacenter").unwrap_or(local);
    let snapshot_origin = read_origin(file).map_err(super::failed("Error reading snapshot"))?;
    let Some(origin) = snapshot_origin.other_than(target) else {
        return Ok(false);
    };
    let Ok(response) = runtime.block_on(raw::get(client, DATACENTERS_ROUTE, "", &[])) else {
        return Ok(false);
    };
    let Ok(statuses) = decode::datacenters(response) else {
        return Ok(false);
    };
    let is_running_origin =
        |status: &DatacenterStatus| status.name == origin && status.alive_servers > 0;
    if !statuses.iter().any(is_running_origin) {
        return Ok(false);
    }
    console.error(&format!(
        "Warning: this snapshot is from another datacenter, {origin:?}, which is running. The \
         restore replaces data of {target:?}. To restore it in {origin:?}, pass \
         -datacenter={origin}"
    ));
    if must_confirm && !console.confirm(&format!("Restore it in {target:?}?")) {
        return Err(Failure::text(
            "Nothing was changed. Answer yes, or pass -yes.",
        ));
    }
    Ok(true)
}

/// Finds out which datacenter saved `file`, and rewinds it. A pipe can be read only once, so it is
/// first replaced by an anonymous temporary file. A damaged snapshot gives an empty `Origin`.
fn read_origin(file: &mut File) -> io::Result<Origin> {
    let is_pipe = file.rewind().is_err();
    if is_pipe {
        let mut copy = tempfile::tempfile()?;
        io::copy(file, &mut copy)?;
        *file = copy;
        file.rewind()?;
    }
    let mut origin = Origin::default();
    let is_valid = super::read(&*file, |row| origin.add(&row)).is_ok();
    file.rewind()?;
    Ok(if is_valid { origin } else { Origin::default() })
}
