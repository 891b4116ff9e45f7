//! The registry of all metrics. Series are created at the start. Creating one takes a lock,
//! updating it does not.
//!
//! Time is divided into reporting intervals, and `Epoch` holds the number of the current one.
//! `Registry::rotate` begins the next interval. Reports show the last complete one.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tribune_ordering::Order as _;

use super::family::{CounterFamily, Family};
use super::sample::Sample;
use super::series::{Aggregate, Counter, Epoch, Gauge, Id, Labels, Reading, Series};

/// A gauge that is computed when it is read.
#[derive(Clone, Debug, PartialEq)]
pub struct ComputedGauge {
    /// The gauge's dotted name, without the metrics prefix.
    pub name: &'static str,
    pub labels: Labels,
    pub value: f64,
}

/// The current values of all metrics. Each list is sorted by name and labels.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    pub gauges: Vec<ComputedGauge>,
    pub counters: Vec<Reading>,
    pub samples: Vec<Reading>,
}

/// A function that appends the current values of some gauges to a list.
type Source = Box<dyn Fn(&mut Vec<ComputedGauge>) + Send + Sync>;

/// The metrics of a process. Clones share the same registry.
#[derive(Clone, Default)]
pub struct Registry {
    shared: Arc<Shared>,
}

impl fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Registry")
    }
}

#[derive(Default)]
struct Shared {
    epoch: Arc<Epoch>,
    metrics: Mutex<Metrics>,
    /// Holds how many reporting intervals have ended, and so wakes its subscribers when new values
    /// are ready.
    ended: watch::Sender<usize>,
}

#[derive(Default)]
struct Metrics {
    counters: Vec<Arc<Series>>,
    samples: Vec<Arc<Series>>,
    families: Vec<Arc<Family>>,
    sources: Vec<Source>,
}

impl Registry {
    /// Creates an empty registry.
    pub fn new() -> Registry {
        Registry::default()
    }

    fn metrics(&self) -> MutexGuard<'_, Metrics> {
        // Ignore lock poisoning, because a panic cannot leave the lists in `Metrics` inconsistent.
        self.shared
            .metrics
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn series(&self, name: &'static str, labels: Labels) -> Arc<Series> {
        Arc::new(Series::new(Id { name, labels }, self.shared.epoch.clone()))
    }

    /// Returns the number of the last complete reporting interval. Returns 0 if no interval has
    /// ended yet.
    fn reported_interval(&self) -> usize {
        self.shared.epoch.now().saturating_sub(1)
    }

    /// Creates a counter.
    pub fn counter(&self, name: &'static str, labels: Labels) -> Counter {
        let series = self.series(name, labels);
        self.metrics().counters.push(series.clone());
        Counter(series)
    }

    /// Creates a gauge with the value 0.
    pub fn gauge(&self, name: &'static str, labels: Labels) -> Gauge {
        let gauge = Gauge::default();
        let handle = gauge.clone();
        self.compute(move |gauges| {
            gauges.push(ComputedGauge {
                name,
                labels: labels.clone(),
                value: handle.value(),
            });
        });
        gauge
    }

    /// Creates a `Sample`: a metric that records a distribution of values, such as latencies. It is
    /// reported only once it has recorded a value.
    pub fn sample(&self, name: &'static str, labels: Labels) -> Sample {
        let series = self.series(name, labels);
        self.metrics().samples.push(series.clone());
        Sample(series)
    }

    /// Creates counters that differ in one label.
    pub fn family(&self, name: &'static str, label: &'static str) -> CounterFamily {
        let epoch = self.shared.epoch.clone();
        let counters = ArcSwap::default();
        let family = Arc::new(Family {
            name,
            label,
            epoch,
            counters,
        });
        self.metrics().families.push(family.clone());
        CounterFamily(family)
    }

    /// Adds gauges that are computed whenever the metrics are read. The function must be quick.
    pub fn compute(&self, source: impl Fn(&mut Vec<ComputedGauge>) + Send + Sync + 'static) {
        self.metrics().sources.push(Box::new(source));
    }

    /// Ends an interval and begins the next. Called every [`super::INTERVAL`].
    pub fn rotate(&self) {
        let metrics = self.metrics();
        let next = self.shared.epoch.now().wrapping_add(1);
        // Each series has one slot per recent interval. `fold` adds the slot that the next interval
        // reuses to the all-time totals, and clears it. Do that before announcing the interval, or
        // values that other threads record for it would be cleared too.
        for series in metrics.counters.iter().chain(&metrics.samples) {
            series.fold(next);
        }
        for family in &metrics.families {
            family.fold(next);
        }
        self.shared.epoch.0.store(next, Ordering::Relaxed);
        drop(metrics);
        self.shared.ended.send_replace(next);
    }

    /// Returns a receiver that is notified whenever an interval ends.
    pub fn intervals(&self) -> watch::Receiver<usize> {
        self.shared.ended.subscribe()
    }

    /// Summarises the values that the `Sample` metric called `name` recorded in the last complete
    /// reporting interval.
    pub fn last_interval(&self, name: &str) -> Aggregate {
        let metrics = self.metrics();
        let interval = self.reported_interval();
        let sample = metrics.samples.iter().find(|sample| sample.id.name == name);
        sample
            .map(|sample| sample.read(interval).interval)
            .unwrap_or_default()
    }

    /// Reads all metrics for the last complete reporting interval. If no interval has ended yet,
    /// reads the current one.
    pub fn snapshot(&self) -> Snapshot {
        let metrics = self.metrics();
        let interval = self.reported_interval();
        let mut gauges: Vec<ComputedGauge> = Vec::new();
        for source in &metrics.sources {
            source(&mut gauges);
        }
        let mut counters: Vec<Reading> = metrics
            .counters
            .iter()
            .map(|counter| counter.read(interval))
            .collect();
        for family in &metrics.families {
            family.read(interval, &mut counters);
        }
        let mut samples: Vec<Reading> = metrics
            .samples
            .iter()
            .map(|sample| sample.read(interval))
            .collect();
        drop(metrics);

        samples.retain(|sample| sample.total_count > 0);
        gauges.order_by(|a, b| (a.name, &a.labels).cmp(&(b.name, &b.labels)));
        for readings in [&mut counters, &mut samples] {
            readings.order_by(|a, b| (a.name, &a.labels).cmp(&(b.name, &b.labels)));
        }
        Snapshot {
            gauges,
            counters,
            samples,
        }
    }
}
