//! The report of a run.

use std::fmt::Write as _;
use std::time::Duration;

use crate::run::WorldResult;
use crate::stats::Stats;
use crate::workload::WorldName;

/// The length of the trace to print before a violation.
const TRACE_BEFORE: Duration = Duration::from_millis(500);

/// Counts with this prefix are a part of the operations.
const OF_THEM: &str = "of them ";

/// The summary for one kind of world.
pub fn summary(world: WorldName, stats: &Stats, violations: u64) -> String {
    let mut text = String::new();
    let hours = stats.simulated.as_secs_f64() / 3600.0;
    let acknowledged = stats.acknowledged();
    let percent = |part: u64| part * 100 / acknowledged.max(1);
    let mut line = |text_of: std::fmt::Arguments<'_>| {
        let _ = writeln!(text, "{text_of}");
    };
    line(format_args!("world                      {}", world.name()));
    line(format_args!("simulated hours            {hours:.2}"));
    if stats.clustered > Duration::ZERO {
        let hours = stats.clustered.as_secs_f64() / 3600.0;
        line(format_args!("  of them in clusters      {hours:.2}"));
    }
    line(format_args!("acknowledged operations    {acknowledged}"));
    for (name, count) in stats.groups() {
        line(format_args!("  of them {name:<16} {:>3} %", percent(count)));
    }
    for (name, count) in stats
        .counts
        .iter()
        .filter(|(name, _)| name.starts_with(OF_THEM))
    {
        line(format_args!("  {name:<24} {:>3} %", percent(*count)));
    }
    for (name, count) in &stats.operations {
        line(format_args!("  {name:<30} {count:>10}"));
    }
    for (name, count) in stats
        .counts
        .iter()
        .filter(|(name, _)| !name.starts_with(OF_THEM))
    {
        line(format_args!("{name:<32} {count:>10}"));
    }
    let middle = match world {
        WorldName::Server | WorldName::Datacenter | WorldName::Restore | WorldName::Pool => {
            "during a snapshot"
        }
        WorldName::Agent | WorldName::Feed | WorldName::Federation => "during a write",
        WorldName::Mesh => "during a change",
        WorldName::Roots => "during a rotation",
        WorldName::Push => "during a rollout",
    };
    line(format_args!(
        "faults with an effect                     in all  {middle}"
    ));
    for (name, (all, during)) in &stats.faults {
        line(format_args!("  {name:<36} {all:>9} {during:>9}"));
    }
    line(format_args!("violations                 {violations}"));
    text
}

/// The description of a failed seed, and the time from which to print its trace.
pub fn failure(finished: &WorldResult, replay: &str) -> (String, Duration) {
    let Some((at, violation)) = &finished.violation else {
        return (String::new(), Duration::ZERO);
    };
    let mut text = String::new();
    let _ = writeln!(
        text,
        "seed {} broke the rule \"{}\" at {at:?}",
        finished.seed, violation.rule
    );
    let _ = writeln!(text, "  {}", violation.what);
    for (name, bytes) in &finished.files {
        let _ = writeln!(text, "  file {name} of {bytes} bytes");
    }
    let _ = writeln!(text, "replay: {replay}");
    (text, at.saturating_sub(TRACE_BEFORE))
}
