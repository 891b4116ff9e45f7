//! Warns before the backup of another datacenter that is running replaces the data of this one.
//!
//! Invariant: without a terminal, it never stops a restore.

use std::fs::File;
use std::io::{self, Seek as _};

use tribune_api::operator::datacenter::DatacenterStatus;
use tribune_archive::Origin;
use tribune_cli_base::console::runtime;
use tribune_cli_base::http::DATACENTERS_ROUTE;
use tribune_cli_base::{Console, Failure, Parsed, decode};
use tribune_client::{Client, raw};

/// Returns true if it has warned. The file is then at its start again. What keeps this from
/// finding out, such as a damaged file, is left for the restore to report.
pub(super) fn check(
    console: &mut Console,
    flags: &Parsed,
    client: &Client,
    file: &mut File,
) -> Result<bool, Failure> {
    let asks = console.input_is_terminal && !flags.bool("yes");
    // Scripts that call it `consul` get Consul's output.
    if console.is_consul() && !asks {
        return Ok(false);
    }
    let runtime = runtime()?;
    let names = runtime
        .block_on(client.catalog().datacenters().into_future())
        .unwrap_or_default();
    let [home, _, ..] = names.as_slice() else {
        return Ok(false);
    };
    let target = flags.given("datacenter").unwrap_or(home);
    let origin = read_origin(file).map_err(super::failed("Error reading snapshot"))?;
    let Some(origin) = origin.other_than(target) else {
        return Ok(false);
    };
    let all = runtime
        .block_on(raw::get(client, DATACENTERS_ROUTE, "", &[]))
        .unwrap_or_default();
    let all: Vec<DatacenterStatus> = decode::datacenters(all).unwrap_or_default();
    if !all
        .iter()
        .any(|row| row.name == origin && row.alive_servers > 0)
    {
        return Ok(false);
    }
    console.error(&format!(
        "Warning: this snapshot is from another datacenter, {origin:?}, which is running. The \
         restore replaces data of {target:?}. To restore it in {origin:?}, pass \
         -datacenter={origin}"
    ));
    if asks && !console.confirm(&format!("Restore it in {target:?}?")) {
        return Err(Failure::text(
            "Nothing was changed. Answer yes, or pass -yes.",
        ));
    }
    Ok(true)
}

/// A pipe can be read only once, so a temporary file without a name takes its place.
fn read_origin(file: &mut File) -> io::Result<Origin> {
    if file.rewind().is_err() {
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
