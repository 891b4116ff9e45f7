//! Separates the cost of an operation from the work that a program does on its own.
//!
//! Frequent timers cost the same in every second, so their share is subtracted from each batch of
//! operations. Jobs that run every few seconds fall into only some samples, and can only add to
//! them. The cheapest batch and the quietest idle period are therefore the ones to use.
//! The result also leaves out work that operations cause only now and then, such as a snapshot.

use crate::recorded_counts::Counts;

/// What one process has spent in several periods.
pub struct Samples {
    /// The number of operations in each batch.
    pub batch_operations: u32,
    pub batches: Vec<Counts>,
    /// Periods without any operation.
    pub idle_periods: Vec<Counts>,
}

impl Samples {
    /// What one operation costs.
    pub fn per_operation(&self) -> Counts {
        Counts {
            instructions: self.cost(|counts| counts.instructions),
            allocations: self.cost(|counts| counts.allocations),
            system_calls: self.cost(|counts| counts.system_calls),
            wake_ups: self.cost(|counts| counts.wake_ups),
            seconds: 0.0,
        }
    }

    /// The cost of one operation, in the count that `count` selects.
    fn cost(&self, count: fn(&Counts) -> f64) -> f64 {
        let idle_rates = self
            .idle_periods
            .iter()
            .map(|idle| count(idle) / idle.seconds);
        let idle_per_second = minimum(idle_rates);
        let batch_costs = self
            .batches
            .iter()
            .map(|batch| count(batch) - idle_per_second * batch.seconds);
        minimum(batch_costs) / f64::from(self.batch_operations)
    }
}

fn minimum(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(f64::INFINITY, f64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_frequent_timers_nor_occasional_jobs_count() {
        const OPERATION: f64 = 100.0;
        const TIMERS_PER_SECOND: f64 = 50.0;
        const JOB: f64 = 400.0;
        let period = |seconds: f64, work: f64| Counts {
            instructions: seconds * TIMERS_PER_SECOND + work,
            seconds,
            ..Counts::default()
        };
        let batch = 10.0 * OPERATION;
        let samples = Samples {
            batch_operations: 10,
            batches: vec![
                period(1.0, batch + JOB),
                period(3.0, batch),
                period(2.0, batch + JOB),
            ],
            idle_periods: vec![period(1.0, JOB), period(2.0, 0.0), period(1.0, JOB)],
        };
        let measured = samples.per_operation().instructions;
        assert!((measured - OPERATION).abs() < 0.001, "{measured}");
    }
}
