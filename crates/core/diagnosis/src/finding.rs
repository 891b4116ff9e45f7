//! A problem while its effects are still collected, before it is cut to size and put into words.

use std::collections::BTreeSet;

use tribune_api::time::GoTime;
use tribune_state::ServiceName;

use crate::report::{Names, Problem, ProblemKind, Severity, Subject};
use crate::wording;

/// Longer causes and names are cut, and a list has only its first names.
const CAUSE_BYTES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 256;
const NAMES_MAX: usize = 5;

/// The fields mean the same as in [`Problem`].
#[derive(Debug, Default)]
pub(crate) struct Finding {
    pub kind: ProblemKind,
    /// Tells it from the others of its kind.
    pub key: String,
    pub severity: Severity,
    pub cause: String,
    /// Replaces the one of its kind.
    pub next_step: Option<&'static str>,
    pub output: String,
    pub since_ms: Option<u64>,
    pub subject: Subject,
    pub is_flapping: bool,
    pub count: usize,
    pub total: usize,
    pub nodes: BTreeSet<String>,
    pub effects: Effects,
}

/// What follows from a problem, and is therefore not listed by itself.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub unavailable: BTreeSet<String>,
    pub affected: BTreeSet<String>,
    pub callers: BTreeSet<String>,
    /// How their calls fail.
    pub calls: String,
    pub copies: BTreeSet<String>,
    /// The services to which calls may fail because of it, in lower case.
    pub breaks: BTreeSet<ServiceName>,
}

impl Finding {
    pub fn warning(kind: ProblemKind, key: &str) -> Finding {
        Finding {
            kind,
            key: key.to_owned(),
            ..Finding::default()
        }
    }

    pub fn critical(kind: ProblemKind, key: &str) -> Finding {
        Finding {
            severity: Severity::Critical,
            ..Finding::warning(kind, key)
        }
    }

    pub fn because(self, cause: &str) -> Finding {
        Finding {
            cause: cut(cause, CAUSE_BYTES_MAX),
            ..self
        }
    }

    /// Keeps the earliest time at which it is known to have existed.
    pub fn note_time(&mut self, time_ms: Option<u64>) {
        self.since_ms = self.since_ms.into_iter().chain(time_ms).min();
    }

    pub fn order(&self) -> (Severity, ProblemKind, &str) {
        (self.severity, self.kind, &self.key)
    }

    pub fn id(&self) -> String {
        let kind = self.kind.name();
        match self.key.len() {
            0 => kind.to_owned(),
            1..=NAME_BYTES_MAX => format!("{kind}/{}", self.key),
            _ => format!("{kind}/{}{:016x}", cut_name(&self.key), fnv_hash(&self.key)),
        }
    }

    /// Its command names `remote`, for a viewer in another datacenter.
    pub fn into_problem(self, remote: Option<&str>) -> Problem {
        let mut problem = Problem {
            id: self.id(),
            kind: self.kind,
            severity: self.severity,
            cause: self.cause,
            output: cut(&self.output, CAUSE_BYTES_MAX),
            since: self
                .since_ms
                .map(|ms| GoTime::from_unix_ms(ms - ms % 1000))
                .unwrap_or_default(),
            subject: Subject {
                service: cut_name(&self.subject.service),
                node: cut_name(&self.subject.node),
                service_id: cut_name(&self.subject.service_id),
                check: cut_name(&self.subject.check),
                caller: cut_name(&self.subject.caller),
                datacenter: cut_name(&self.subject.datacenter),
                prefix: cut_name(&self.subject.prefix),
                certificate: cut_name(&self.subject.certificate),
                expires: cut_name(&self.subject.expires),
            },
            count: self.count,
            total: self.total,
            is_flapping: self.is_flapping,
            nodes: first_names(&self.nodes),
            unavailable: first_names(&self.effects.unavailable),
            affected: first_names(&self.effects.affected),
            callers: first_names(&self.effects.callers),
            calls: self.effects.calls,
            copies: first_names(&self.effects.copies),
            ..Problem::default()
        };
        problem.summary = wording::summary(&problem);
        let next_step = self
            .next_step
            .unwrap_or_else(|| wording::next_step(problem.kind));
        next_step.clone_into(&mut problem.next_step);
        problem.command = wording::command(&problem, remote).unwrap_or_default();
        problem
    }
}

pub(crate) fn first_names(all: &BTreeSet<String>) -> Names {
    let names = all
        .iter()
        .take(NAMES_MAX)
        .map(|name| cut_name(name))
        .collect();
    Names {
        names,
        count: all.len(),
    }
}

/// Marks a truncated string.
pub(crate) const ELLIPSIS: char = '…';

pub(crate) fn cut_name(name: &str) -> String {
    cut(name, NAME_BYTES_MAX)
}

fn cut(text: &str, bytes_max: usize) -> String {
    match text.split_at(text.floor_char_boundary(bytes_max)) {
        (whole, "") => whole.to_owned(),
        (start, _) => format!("{start}{ELLIPSIS}"),
    }
}

/// Returns a hash of `text` that is the same on every machine and in every run.
///
/// Source: the 64-bit FNV-1a hash.
fn fnv_hash(text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}
