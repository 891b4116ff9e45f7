//! Compares counts with those that `counts.txt` records.

use anyhow::{Result, ensure};

const GROWTH_MAX: f64 = 1.05;
/// The name of the size of the machine code, in `counts.txt` and for `--only`.
pub const MACHINE_CODE: &str = "machine-code";
pub const RECORDED: &str = include_str!("../counts.txt");

/// What a process has spent.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub instructions: f64,
    pub allocations: f64,
    pub system_calls: f64,
    pub wake_ups: f64,
    /// The time in which they were counted.
    pub seconds: f64,
}

/// Describes the counts that are too far above their record.
pub fn growth(recorded: &str, path: &str, counts: &Counts) -> Result<Vec<String>> {
    let words = record(recorded, path);
    ensure!(
        words.len() > 4,
        "counts.txt needs three counts and a reason for {path}"
    );
    let mut grown = Vec::new();
    for (name, now, before) in [
        ("instructions", counts.instructions, words[1]),
        ("allocations", counts.allocations, words[2]),
        ("system calls", counts.system_calls, words[3]),
    ] {
        if before != "-" && now > before.parse::<f64>()? * GROWTH_MAX {
            grown.push(format!(
                "the {name} of {path} have grown from {before} to {now:.1}"
            ));
        }
    }
    Ok(grown)
}

/// Describes the size of the machine code, if it is too far above its record.
pub fn code_growth(recorded: &str, bytes: u32) -> Result<Option<String>> {
    let words = record(recorded, MACHINE_CODE);
    ensure!(
        words.len() > 2,
        "counts.txt needs a size and a reason for {MACHINE_CODE}"
    );
    let before: f64 = words[1].parse()?;
    if f64::from(bytes) <= before * GROWTH_MAX {
        return Ok(None);
    }
    Ok(Some(format!(
        "the machine code has grown from {before} to {bytes} bytes"
    )))
}

/// The words of the line that starts with this name.
fn record<'a>(recorded: &'a str, name: &str) -> Vec<&'a str> {
    let line = recorded
        .lines()
        .find(|line| line.split(' ').next() == Some(name));
    line.unwrap_or_default().split_whitespace().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_may_grow_by_five_percent_and_needs_a_reason() {
        let counts = Counts {
            instructions: 1050.0,
            allocations: 11.0,
            ..Counts::default()
        };
        let grown = |recorded| growth(recorded, "get", &counts).map(|all| all.len()).ok();
        let records = [
            "get 1000 11 - why",
            "get 999 10 - why",
            "get - 10 3 why",
            "get 1000 11 3",
        ];
        assert_eq!(records.map(grown), [Some(0), Some(2), Some(1), None]);
    }

    #[test]
    fn the_machine_code_may_grow_by_five_percent_and_needs_a_reason() {
        assert_eq!(code_growth("machine-code 1000 why", 1050).unwrap(), None);
        assert!(
            code_growth("machine-code 1000 why", 1051)
                .unwrap()
                .is_some()
        );
        assert!(code_growth("machine-code 1000", 1000).is_err());
        assert_eq!(code_growth(RECORDED, 1).unwrap(), None);
    }
}
