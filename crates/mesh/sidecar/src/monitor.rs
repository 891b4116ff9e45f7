//! What a proxy says about its traffic: warnings, metrics, and reports for the graph of services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tribune_base::clock::wall_ms;
use tribune_mesh::plan::{Report, Role};
use tribune_state::connect::Calls;

use crate::backends::Planned;
use crate::listener::role_name;
use crate::tls::Identity;

/// Further callers are served, but not counted.
const PAIRS_MAX: usize = 4096;
/// New counts are reported, and a warning is repeated, after so many seconds.
const PERIOD_S: u64 = 10;
/// Quiet callers are reported after so many, for a new leader.
const REMINDER_S: u64 = 60;
/// The most warnings of each kind in a period.
const WARNINGS_MAX: usize = 20;

pub(crate) struct Monitor {
    pub proxy: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    seconds: u64,
    /// By the role of the listener, the destination and the source; with the reported counts.
    pairs: BTreeMap<[String; 3], (Arc<Counters>, [u64; 3])>,
    warned: BTreeSet<String>,
    backends: Vec<Arc<Planned>>,
    identities: Vec<Arc<Identity>>,
}

#[derive(Default)]
pub(crate) struct Counters {
    requests: AtomicU64,
    errors: AtomicU64,
    denied: AtomicU64,
}

impl Counters {
    pub fn add_request(&self, is_allowed: bool) {
        if is_allowed { &self.requests } else { &self.denied }.fetch_add(1, Relaxed);
    }

    pub fn add_error(&self) {
        self.errors.fetch_add(1, Relaxed);
    }

    fn read(&self) -> [u64; 3] {
        [&self.requests, &self.errors, &self.denied].map(|count| count.load(Relaxed))
    }
}

impl Monitor {
    pub fn new(proxy: &str) -> Monitor {
        Monitor { proxy: proxy.to_owned(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names what the metrics describe.
    pub fn show(&self, backends: Vec<Arc<Planned>>, identities: Vec<Arc<Identity>>) {
        let mut state = self.state();
        (state.backends, state.identities) = (backends, identities);
    }

    pub fn counters(&self, role: Role, destination: &str, source: &str) -> Arc<Counters> {
        let (pairs, key) =
            (&mut self.state().pairs, [role_name(role), destination, source].map(str::to_owned));
        let has_room =
            role != Role::Metrics && (pairs.len() < PAIRS_MAX || pairs.contains_key(&key));
        if has_room { pairs.entry(key).or_default().0.clone() } else { Arc::default() }
    }

    fn is_news(&self, what: &str, details: &[&str]) -> bool {
        let warned = &mut self.state().warned;
        warned.iter().filter(|it| it.starts_with(what)).count() < WARNINGS_MAX
            && warned.insert(format!("{what}{details:?}"))
    }

    pub fn warn(&self, what: &str, subject: &str, why: &str) {
        if self.is_news(what, &[subject, why]) {
            tracing::warn!(proxy = self.proxy, subject, why, "{what}");
        }
    }

    pub fn denied(&self, what: &str, [source, destination]: [&str; 2], intention: &str) {
        if self.is_news(what, &[source, destination, intention]) {
            tracing::warn!(source, destination, intention, "{what}");
        }
    }

    /// To be called each second. The first call and the first denial of a pair are due at once.
    pub fn tick(&self) -> Vec<Report> {
        let (state, mut reports) = (&mut *self.state(), Vec::new());
        state.seconds += 1;
        let [ends_period, reminds] =
            [PERIOD_S, REMINDER_S].map(|it| state.seconds.is_multiple_of(it));
        for ([_, destination, source], (counters, reported)) in &mut state.pairs {
            let now = counters.read();
            let is_first = now.iter().zip(*reported).any(|(now, before)| *now > 0 && before == 0);
            if source.is_empty()
                || !(is_first || ends_period && now != *reported || reminds && now != [0; 3])
            {
                continue;
            }
            let before = std::mem::replace(reported, now);
            let calls = Calls {
                requests: now[0] - before[0],
                errors: now[1] - before[1],
                denied: now[2] - before[2],
                was_allowed: now[0] > 0,
            };
            match reports.last_mut() {
                Some(Report::Calls(last, sources)) if last == destination => {
                    sources.push((source.clone(), calls))
                }
                _ => {
                    reports.push(Report::Calls(destination.clone(), vec![(source.clone(), calls)]))
                }
            }
        }
        if ends_period {
            state.warned.clear();
        }
        for identity in state.identities.iter().filter(|_| reminds) {
            let Some(info) = identity.info() else { continue };
            let left_s = info.not_after_s - (wall_ms() / 1000).cast_signed();
            if left_s < (info.not_after_s - info.not_before_s) / 20 {
                tracing::error!(
                    service = identity.service,
                    left_s,
                    "the proxy's certificate was not renewed, and new connections fail once it \
                     expires: check its agent and its token"
                );
            }
        }
        reports
    }

    /// In the text format of Prometheus.
    pub fn metrics(&self) -> String {
        let (state, mut series) = (self.state(), BTreeMap::<String, u64>::new());
        let mut add = |name: &str, labels: &[(&str, &String)], value| {
            let escaped =
                |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let labels = Vec::from_iter(
                labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))),
            );
            *series.entry(format!("tribune_proxy_{name}{{{}}}", labels.join(","))).or_default() +=
                value;
        };
        for ([listener, destination, source], (counters, _)) in &state.pairs {
            for (name, count) in
                ["requests_total", "errors_total", "denied_total"].into_iter().zip(counters.read())
            {
                add(
                    name,
                    &[("listener", listener), ("source", source), ("destination", destination)],
                    count,
                );
            }
        }
        for planned in &state.backends {
            for instance in planned.backend.status() {
                let labels =
                    [("service", &planned.target.source.name), ("address", &instance.address)];
                add("instance_requests_total", &labels, instance.requests);
                add("instance_errors_total", &labels, instance.errors);
                add("instance_open_requests", &labels, instance.open.into());
            }
        }
        for identity in &state.identities {
            let end_s = identity.info().map_or(0, |info| info.not_after_s.unsigned_abs());
            add("certificate_expiry_timestamp_seconds", &[("service", &identity.service)], end_s);
        }
        let (mut lines, mut family) = (Vec::new(), "");
        for (labelled, value) in &series {
            let name = labelled.split('{').next().unwrap_or_default();
            if std::mem::replace(&mut family, name) != name {
                lines.push(format!(
                    "# TYPE {name} {}",
                    if name.ends_with("_total") { "counter" } else { "gauge" }
                ));
            }
            lines.push(format!("{labelled} {value}"));
        }
        lines.join("\n")
    }
}
