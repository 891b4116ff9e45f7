//! Reads the counters of one process: from callgrind, or from the kernel. Under callgrind only one
//! thread runs at a time, so wake-ups need a run of their own.
//!
//! Source: Valgrind 3.19 manual, "Callgrind format specification" and "Callgrind monitor commands".

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tribune_bench::recorded_counts::Counts;
use tribune_testkit::command;

use crate::server::wake_ups;

const CALLGRIND: &str = "valgrind --quiet --tool=callgrind --collect-systime=yes \
    --compress-strings=no --fair-sched=yes --callgrind-out-file=\"$0.out\"";

pub struct Meter {
    folder: TempDir,
    uses_callgrind: bool,
    /// Where to keep the last profile.
    pub profile: Option<PathBuf>,
    /// The dumps or the wake-ups so far.
    total: Cell<u32>,
    last_read: Cell<Instant>,
}

impl Meter {
    pub fn callgrind(program: &Path, profile: Option<PathBuf>) -> Result<Meter> {
        Ok(Meter {
            uses_callgrind: true,
            profile,
            ..Meter::wrapping(program, CALLGRIND)?
        })
    }

    pub fn native(program: &Path) -> Result<Meter> {
        Meter::wrapping(program, "")
    }

    fn wrapping(program: &Path, tool: &str) -> Result<Meter> {
        let meter = Meter {
            folder: TempDir::new()?,
            uses_callgrind: false,
            profile: None,
            total: Cell::new(0),
            last_read: Instant::now().into(),
        };
        let script = meter.program();
        symlink(program, script.with_extension("real"))?;
        fs::write(
            &script,
            format!("#!/bin/sh\nprintf $$ > \"$0.pid\"\nexec {tool} \"$0.real\" \"$@\"\n"),
        )?;
        fs::set_permissions(script, fs::Permissions::from_mode(0o755))?;
        Ok(meter)
    }

    /// Start this in place of the program.
    pub fn program(&self) -> PathBuf {
        self.folder.path().join("tribune")
    }

    /// The counts since the last call.
    pub fn take(&self) -> Result<Counts> {
        let counts = self.read()?;
        Ok(Counts {
            seconds: self
                .last_read
                .replace(Instant::now())
                .elapsed()
                .as_secs_f64(),
            ..counts
        })
    }

    fn read(&self) -> Result<Counts> {
        let pid = fs::read_to_string(self.program().with_extension("pid"))?;
        if !self.uses_callgrind {
            let now = wake_ups(&pid)?;
            return Ok(Counts {
                wake_ups: now.saturating_sub(self.total.replace(now)).into(),
                ..Counts::default()
            });
        }
        let dump = command("vgdb")
            .arg(format!("--pid={pid}"))
            .arg("dump")
            .output()
            .context("run vgdb")?;
        ensure!(
            dump.status.success(),
            "vgdb: {}",
            String::from_utf8_lossy(&dump.stderr)
        );
        self.total.update(|count| count + 1);
        let text = fs::read_to_string(
            self.program()
                .with_extension(format!("out.{}", self.total.get())),
        )?;
        self.profile
            .iter()
            .try_for_each(|path| fs::write(path, &text))?;
        read_profile(&text).context("callgrind's profile has no totals")
    }
}

fn read_profile(text: &str) -> Option<Counts> {
    let number = |line: &str, at| line.split_whitespace().nth(at)?.parse::<f64>().ok();
    let calls = |is_counted: fn(&str) -> bool| -> f64 {
        let pairs = text.lines().zip(text.lines().skip(1));
        let counted = pairs.filter(|(line, _)| line.strip_prefix("cfn=").is_some_and(is_counted));
        counted
            .filter_map(|(_, line)| number(line.strip_prefix("calls=")?, 0))
            .sum()
    };
    let totals = text
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("totals:"))?;
    Some(Counts {
        instructions: number(totals, 0)?,
        allocations: calls(|name| {
            ["malloc", "calloc", "realloc", "posix_memalign"].contains(&name)
        }),
        // Only under Valgrind does reading the clock need a system call.
        system_calls: number(totals, 1)? - calls(|name| name.contains("clock_gettime")),
        ..Counts::default()
    })
}
