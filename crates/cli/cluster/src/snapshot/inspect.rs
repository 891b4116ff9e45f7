//! `snapshot inspect` and `snapshot decode`: show the contents of a snapshot file. Neither needs an
//! agent.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use tribune_api::visible;
use tribune_archive::{Count, Meta, Row, record_name, to_json};
use tribune_cli_base::output::{FORMAT_FLAG, columns, indented, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_ordering::Order as _;

use super::{is_selected, size};

pub const COMMAND: Command = Command {
    name: "snapshot inspect",
    synopsis: "Verifies a snapshot, and counts its records",
    arguments: "[options] FILE",
    help: "
Verifies a snapshot that Tribune or Consul has saved, and shows the number and
the size of its records.

    $ {program} snapshot inspect backup.snap
    $ {program} snapshot inspect -kvdetails -kvdepth=1 backup.snap
",
    flags: &[
        FORMAT_FLAG,
        Flag::uint(
            "kvdepth",
            "With -kvdetails: how many key segments to group by; 2 by default.",
        ),
        Flag::bool(
            "kvdetails",
            "Also show the number and the size of keys by prefix.",
        ),
        Flag::text(
            "kvfilter",
            "With -kvdetails: count only the keys with this prefix.",
        ),
    ],
    run: Run::Flags(inspect),
    ..Command::LOCAL
};

pub const DECODE: Command = Command {
    name: "snapshot decode",
    synopsis: "Prints the records of a snapshot as JSON",
    arguments: "FILE",
    help: "
Prints one line of JSON for each record that a restore would import.

    $ {program} snapshot decode backup.snap
",
    run: Run::Flags(decode),
    ..Command::LOCAL
};

const COLUMN_GAP: usize = 6;
/// `snapshot inspect -kvdetails` groups the KV keys by prefix, and prints statistics for each
/// group. This is the number of path segments in such a prefix, unless `-kvdepth` is given.
const KEY_DEPTH_DEFAULT: usize = 2;

fn decode(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let print = |row| {
        let line = json!({ "Type": record_name(&row), "Data": to_json(&row) });
        console.print(&visible::json(&format!("{line}\n")));
    };
    super::read(super::open(flags)?, print).map(drop)
}

fn inspect(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let file = super::open(flags)?;
    let as_json = wants_json(flags).map_err(|failure| {
        let why = failure.text.unwrap_or_default();
        Failure::text(format!("Error outputting enhanced snapshot data: {why}"))
    })?;
    let depth = flags.uint("kvdepth").map_or(KEY_DEPTH_DEFAULT, |depth| {
        depth.try_into().unwrap_or(usize::MAX)
    });
    let shows_key_details = flags.bool("kvdetails");
    let filter = flags.text("kvfilter");
    let mut count_by_prefix = BTreeMap::<String, Count>::new();
    let contents = super::read(file, |row| {
        if let Row::Key(key) = &row
            && shows_key_details
            && is_selected(&row, filter)
        {
            count_by_prefix
                .entry(key_prefix(key.key(), depth))
                .or_default()
                .add(row.bytes() as u64);
        }
    })?;
    let records = Sizes::of(contents.records);
    let keys = Sizes::of(count_by_prefix);
    if as_json {
        let summary = json!({
            "Meta": contents.meta,
            "Stats": records.json(),
            "StatsKV": keys.json(),
            "TotalSize": records.total(),
            "TotalSizeKV": keys.total(),
        });
        console.print(&indented(&summary, "   ")?);
        return Ok(());
    }
    print_meta(console, contents.meta);
    console.print(&records.table("Type"));
    if shows_key_details {
        console.print(&keys.table("Key Name"));
    }
    Ok(())
}

/// Returns the first `depth` segments of a key, but at least one.
fn key_prefix(key: &[u8], depth: usize) -> String {
    let key = String::from_utf8_lossy(key);
    let segments: Vec<&str> = key.split('/').take(depth.max(1)).collect();
    segments.join("/")
}

fn print_meta(console: &mut Console, meta: Meta) {
    let Meta {
        id,
        size,
        index,
        term,
        version,
    } = meta;
    console.line(&format!(" {:<12} {id}", "ID"));
    for (name, number) in [
        ("Size", size),
        ("Index", index),
        ("Term", term),
        ("Version", version),
    ] {
        console.line(&format!(" {name:<12} {number}"));
    }
}

/// The number and size of the records in each named group, with the largest group first.
struct Sizes(Vec<(String, Count)>);

impl Sizes {
    fn of(groups: BTreeMap<impl Into<String>, Count>) -> Sizes {
        let mut groups: Vec<_> = groups
            .into_iter()
            .map(|(name, sum)| (name.into(), sum))
            .collect();
        groups.order_by_key(|(_, sum)| Reverse(sum.bytes));
        Sizes(groups)
    }

    fn total(&self) -> u64 {
        self.0.iter().map(|(_, sum)| sum.bytes).sum()
    }

    fn json(&self) -> Value {
        let groups = self.0.iter();
        groups
            .map(|(name, sum)| json!({ "Name": name, "Sum": sum.bytes, "Count": sum.records }))
            .collect()
    }

    fn table(&self, title: &str) -> String {
        let row =
            |name, count: &str, size: &str| vec![format!(" {name}"), count.into(), size.into()];
        let mut rows = vec![row(title, "Count", "Size"), row("----", "----", "----")];
        for (name, sum) in &self.0 {
            rows.push(row(name, &sum.records.to_string(), &size(sum.bytes)));
        }
        rows.extend([
            row("----", "----", "----"),
            row("Total", "", &size(self.total())),
        ]);
        format!("\n{}", columns(&rows, COLUMN_GAP))
    }
}
