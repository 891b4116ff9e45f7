//! What a server keeps between the rounds of its diagnosis.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use tribune_diagnosis::facts::{Facts, Probe};
use tribune_diagnosis::report::Diagnosis;
use tribune_diagnosis::{Audience, Handover, History};
use tribune_sorted::SortedMap;
use tribune_state::Index;
use tribune_state::acl::RightsId;
use tribune_state::catalog::CheckRow;
use tribune_state::system::Mode;

/// The day on which a certificate of this agent expires, while that is soon.
type CertificateEnd = Box<dyn Fn() -> Option<String> + Send + Sync>;

#[derive(Default)]
pub struct DiagnosisState {
    /// A server without gossip has no tag that says this.
    pub(super) own_certificate_end: Option<CertificateEnd>,
    /// Locked while a round is made.
    pub(super) memory: tokio::sync::Mutex<Memory>,
    /// By the name of the other datacenter.
    pub(super) probes: Mutex<HashMap<String, Probe>>,
    /// How far the clock was ahead of the leader's when that last answered; 0 if they agreed.
    pub(crate) clock_offset_s: watch::Sender<i64>,
    /// That of the last round, with nothing hidden.
    pub(super) whole: ArcSwapOption<Diagnosis>,
}

impl DiagnosisState {
    pub fn new(own_certificate_end: CertificateEnd) -> DiagnosisState {
        DiagnosisState {
            own_certificate_end: Some(own_certificate_end),
            ..Default::default()
        }
    }
}

impl fmt::Debug for DiagnosisState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("DiagnosisState")
    }
}

#[derive(Default)]
pub(super) struct Memory {
    pub round: Option<Arc<Round>>,
    pub history: Arc<History>,
    pub checks: NotableChecks,
    pub handover: Handover,
    /// True if the last round found no leader.
    pub was_leaderless: bool,
}

/// The facts of one moment, and the answers that were made of them.
pub(super) struct Round {
    pub made_at: Instant,
    pub took: Duration,
    pub basis: Basis,
    pub facts: Facts,
    pub history: Arc<History>,
    /// Callers with the same rights and audience share an answer.
    pub answers: Mutex<SortedMap<(RightsId, Audience), Bytes>>,
}

/// What callers can see change by other routes.
#[derive(PartialEq)]
pub(super) struct Basis {
    pub leader: u64,
    pub is_caught_up: bool,
    pub catalog_index: Index,
    pub mode: Option<Mode>,
}

/// The notable checks of the catalog at one index. An idle server does not look for them again.
#[derive(Clone, Default)]
pub(super) struct NotableChecks {
    pub index: Option<Index>,
    pub rows: Arc<[Arc<CheckRow>]>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
