//! One failed probe need not mean that a service is down, nor one success that it is back. So a
//! check can require several results in a row before its status changes.
//!
//! A warning counts as a success. The first result of a check takes effect at once.

use tribune_state::catalog::CheckStatus;

use crate::check::history::is_failure;

/// How many consecutive successes or failures a check needs before its status changes.
///
/// Source: Consul 2.1 documentation, "Health checks", success and failures before passing, warning,
/// critical.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Thresholds {
    /// The number of consecutive successes before the check becomes passing or warning.
    pub success_before_passing: u32,
    /// The number of consecutive failures before the check becomes warning. Zero means the same
    /// number as `failures_before_critical`.
    pub failures_before_warning: u32,
    /// The number of consecutive failures before the check becomes critical.
    pub failures_before_critical: u32,
}

/// Counts a check's consecutive successes and failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Streak {
    successes: u32,
    failures: u32,
}

impl Thresholds {
    /// The counters start at their thresholds, so that the first result takes effect at once.
    pub fn begin(&self) -> Streak {
        Streak {
            successes: self.success_before_passing,
            failures: self.failures_before_critical,
        }
    }

    /// Counts a result and returns the new status, or `None` if no threshold is reached yet.
    pub fn judge(&self, streak: &mut Streak, result: &CheckStatus) -> Option<CheckStatus> {
        if !is_failure(result) {
            streak.failures = 0;
            streak.successes = streak.successes.saturating_add(1);
            if streak.successes < self.success_before_passing {
                return None;
            }
            return Some(result.clone());
        }
        streak.successes = 0;
        streak.failures = streak.failures.saturating_add(1);
        let failures_before_warning = match self.failures_before_warning {
            0 => self.failures_before_critical,
            given => given,
        };
        if streak.failures >= self.failures_before_critical {
            Some(CheckStatus::Critical)
        } else if streak.failures >= failures_before_warning {
            Some(CheckStatus::Warning)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies results (`p`, `w`, `c`) and returns the status after each; `-` means unchanged.
    fn states(success: u32, warning: u32, critical: u32, results: &str) -> String {
        let thresholds = Thresholds {
            success_before_passing: success,
            failures_before_warning: warning,
            failures_before_critical: critical,
        };
        let mut streak = thresholds.begin();
        let letter = |status: Option<CheckStatus>| match status {
            Some(CheckStatus::Passing) => 'p',
            Some(CheckStatus::Warning) => 'w',
            Some(_) => 'c',
            None => '-',
        };
        let status = |result| match result {
            'p' => CheckStatus::Passing,
            'w' => CheckStatus::Warning,
            _ => CheckStatus::Critical,
        };
        results
            .chars()
            .map(|result| letter(thresholds.judge(&mut streak, &status(result))))
            .collect()
    }

    #[test]
    fn thresholds_decide_how_many_results_change_the_status() {
        for (success, warning, critical, results, expected) in [
            (0, 0, 0, "pcpwc", "pcpwc"),
            // The first result takes effect at once, whatever the thresholds.
            (3, 0, 0, "pcppp", "pc--p"),
            (3, 0, 0, "wcpwp", "wc--p"),
            (0, 0, 100, "cpccc", "cp---"),
            (0, 0, 3, "pcccp", "p--cp"),
            (0, 2, 4, "pccccc", "p-wwcc"),
            (0, 1, 3, "pcccpc", "pwwcpw"),
            // A success resets the count of failures.
            (2, 0, 2, "pcpccpp", "p---c-p"),
        ] {
            let found = states(success, warning, critical, results);
            assert_eq!(found, expected, "{success}/{warning}/{critical} {results}");
        }
    }
}
