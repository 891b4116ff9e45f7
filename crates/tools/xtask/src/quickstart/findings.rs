//! Documented times, measured times, and limits that hold even on a busy machine.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

#[derive(Default)]
pub struct Findings(Vec<Finding>);

struct Finding {
    what: String,
    promised: Duration,
    measured: Duration,
}

impl Finding {
    fn is_far_too_late(&self) -> bool {
        self.measured > self.promised + SLACK
    }
}

impl Findings {
    pub fn add(&mut self, what: impl Into<String>, promised: Duration, measured: Duration) {
        self.0.push(Finding {
            what: what.into(),
            promised,
            measured,
        });
    }

    /// An error with the times that are far beyond the limit.
    pub fn judge(&self) -> Result<()> {
        let late = self.0.iter().filter(|finding| finding.is_far_too_late());
        let late: Vec<&str> = late.map(|finding| finding.what.as_str()).collect();
        ensure!(late.is_empty(), "far too late: {}", late.join("; "));
        Ok(())
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .0
            .iter()
            .map(|finding| finding.what.len())
            .max()
            .unwrap_or_default();
        writeln!(f, "{:width$}  promised  measured", "what")?;
        for finding in &self.0 {
            let Finding {
                what,
                promised,
                measured,
            } = finding;
            let verdict = match finding.is_far_too_late() {
                true => "  too late",
                false if measured > promised => "  over, on this machine",
                false => "",
            };
            let promised = promised.as_secs_f64();
            let measured = measured.as_secs_f64();
            writeln!(
                f,
                "{what:width$}  {promised:>6.1} s  {measured:>6.3} s{verdict}"
            )?;
        }
        Ok(())
    }
}

/// On two cores with a build at the same time, processes have waited for three seconds.
const SLACK: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn over_the_promise_is_shown_and_over_the_limit_fails() {
        let mut findings = Findings::default();
        let promised = Duration::from_secs(1);
        findings.add("quick", promised, Duration::from_millis(250));
        findings.add("slow", promised, Duration::from_secs(2));
        assert!(findings.judge().is_ok());
        let shown = findings.to_string();
        assert!(shown.contains("quick     1.0 s   0.250 s\n"), "{shown}");
        assert!(shown.contains("slow      1.0 s   2.000 s  over"), "{shown}");
        findings.add("never", promised, Duration::from_secs(10));
        let complaint = findings.judge().unwrap_err().to_string();
        assert_eq!(complaint, "far too late: never");
    }
}
