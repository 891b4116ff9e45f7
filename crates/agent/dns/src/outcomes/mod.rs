//! Counts which lookups succeed and which fail, for `tribune status`. See ADR 45.
//!
//! A lookup of a service fails if the agent cannot answer it, or if it finds no instance to list.
//! An empty answer is no failure if it says nothing about the service: the name has a tag that no
//! instance has, or the instances have no record of the requested type. Lookups in another
//! datacenter are counted for that datacenter, which itself reports the health of its services.
//!
//! Access control hides instances without an error. So the task `explain_empty_answers` checks the
//! DNS token before it counts an empty answer, and no client waits for that.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;
use tribune_cluster::{Cluster, ClusterError, Consistency};
use tribune_reporting::{
    Activity, Cause, Failure, Outcomes, Part, ServiceTrackers, TokenUse, Tracker,
};
use tribune_sorted::SortedMap;
use tribune_state::acl::{Access, Denial, Resource, Rule};
use tribune_state::{Caller, Permissions};

use crate::question::Lookup;
use crate::request::Request;
use crate::server_answers::Scope;
use crate::source::{Outdated, Source};

/// Limits the empty answers that wait for the check of the token.
const EMPTY_ANSWERS_MAX: usize = 1024;
/// How long the check of the token may take. A client agent may have to ask a server for it.
const TOKEN_CHECK_TIME_MAX: Duration = Duration::from_secs(1);
/// Limits the datacenters that are counted separately, because clients can invent their names.
const DATACENTERS_MAX: usize = 100;

/// The trackers of all DNS listeners of an agent.
pub struct LookupOutcomes {
    cluster: Arc<dyn Cluster>,
    outcomes: Outcomes,
    services: ServiceTrackers,
    datacenters: Mutex<SortedMap<String, Tracker>>,
    /// Counts the lookups that name no service, such as those of nodes and addresses.
    other_names: Tracker,
    /// Counts only failures: the errors of the sockets, which lose questions before they are read.
    pub sockets: Tracker,
    empty_answers: mpsc::Sender<EmptyAnswer>,
}

/// What a lookup has found out about the instances of the service in the question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    pub service: String,
    pub instances: Instances,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Instances {
    /// The answer may list at least one instance.
    Usable,
    /// Instances match the name, but their checks exclude all of them.
    Unhealthy,
    /// The DNS token sees no instance of the service.
    Absent,
    /// The name selects a part of the service, such as a tag, and that part is empty.
    NoneSelected,
    /// A prepared query has found no instance. `is_filtered` is true if the token hides some.
    NoneInQuery { is_filtered: bool },
}

/// A lookup that has found no instance, perhaps because its token may not read them.
pub struct EmptyAnswer {
    /// The result of `shown_name`.
    name: String,
    selection: Selection,
    caller: Caller,
}

impl LookupOutcomes {
    /// Also returns the queue that [`LookupOutcomes::explain_empty_answers`] must work through.
    pub fn new(
        outcomes: &Outcomes,
        cluster: Arc<dyn Cluster>,
    ) -> (Arc<LookupOutcomes>, mpsc::Receiver<EmptyAnswer>) {
        let (empty_answers, queue) = mpsc::channel(EMPTY_ANSWERS_MAX);
        let lookups = LookupOutcomes {
            cluster,
            outcomes: outcomes.clone(),
            services: ServiceTrackers::new(outcomes, Part::Dns),
            datacenters: Mutex::default(),
            other_names: outcomes.tracker(Activity::of(Part::Dns)),
            sockets: outcomes.tracker(Activity::of(Part::Dns).named("sockets")),
            empty_answers,
        };
        (Arc::new(lookups), queue)
    }

    /// Counts a lookup that has got an answer, even an empty one. If it has found instances of a
    /// local service, this returns that service's tracker, for the cache of answers.
    pub fn count_answer(
        &self,
        request: &Request,
        lookup: &Lookup,
        selection: Option<Selection>,
        source: &Source,
    ) -> Option<Tracker> {
        if let Lookup::Elsewhere(label, _) = lookup {
            let exists = matches!(source.fetched.datacenters.get(label), Some(Some(_)));
            if exists {
                self.datacenter(label).succeeded();
            }
            return None;
        }
        let Some(selection) = selection else {
            self.other_names.succeeded();
            return None;
        };
        if selection.instances == Instances::Usable {
            let mut kept = None;
            self.services.with(&selection.service, |tracker| {
                tracker.succeeded();
                kept = Some(tracker.clone());
            });
            return kept;
        }

        let empty = EmptyAnswer {
            name: shown_name(request, lookup),
            selection,
            caller: source.caller.clone(),
        };
        if let Err(refused) = self.empty_answers.try_send(empty) {
            self.count_empty_answer(&refused.into_inner(), None);
        }
        None
    }

    /// Counts a lookup that gets SERVFAIL, or no answer at all.
    pub fn count_failure(&self, request: &Request, lookup: &Lookup, failure: &Failure) {
        let Failure { cause, error } = failure;
        let count = |tracker: &Tracker| {
            let name = shown_name(request, lookup);
            tracker.failed(
                cause.clone(),
                &format_args!("cannot look up {name}: {error}"),
            );
        };
        match lookup {
            Lookup::Service { service, .. } | Lookup::Ingress(service) => {
                self.services.with(service.as_str(), count);
            }
            Lookup::Elsewhere(label, _) => count(&self.datacenter(label)),
            // Without a server, the agent does not know which service a prepared query selects.
            Lookup::Prepared(_)
            | Lookup::Virtual(_)
            | Lookup::Node(_)
            | Lookup::Address(_)
            | Lookup::Reverse(_) => count(&self.other_names),
            // Such a name has no records even when everything works.
            Lookup::Unknown => {}
        }
    }

    fn datacenter(&self, name: &str) -> Tracker {
        let mut known = self
            .datacenters
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(tracker) = known.get(name) {
            return tracker.clone();
        }
        if known.len() >= DATACENTERS_MAX {
            return self.other_names.clone();
        }
        let tracker = self.outcomes.tracker(lookups_in(name));
        known.insert(name.to_owned(), tracker.clone());
        tracker
    }

    /// Counts each empty answer in `queue`, with the cause that the permissions of its token show.
    pub async fn explain_empty_answers(&self, mut queue: mpsc::Receiver<EmptyAnswer>) {
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, EMPTY_ANSWERS_MAX).await > 0 {
            for answers in batch.chunk_by(|first, second| first.caller == second.caller) {
                let Some(first) = answers.first() else {
                    continue;
                };
                let permissions = self.permissions(&first.caller).await;
                for answer in answers {
                    self.count_empty_answer(answer, permissions.as_ref());
                }
            }
            batch.clear();
        }
    }

    async fn permissions(&self, caller: &Caller) -> Option<Permissions> {
        let resolving = self.cluster.permissions(caller.clone(), Consistency::Stale);
        timeout(TOKEN_CHECK_TIME_MAX, resolving).await.ok()?.ok()
    }

    fn count_empty_answer(&self, answer: &EmptyAnswer, permissions: Option<&Permissions>) {
        let EmptyAnswer {
            name, selection, ..
        } = answer;
        let Some((cause, reason)) = why_empty(selection, permissions) else {
            return;
        };
        debug!(%name, ?cause, reason, "a DNS lookup found no instance");
        self.services.with(&selection.service, |tracker| {
            tracker.failed(cause, &format_args!("{name} has no records: {reason}"));
        });
    }

    /// Describes why the agent does not answer from the data that it has.
    pub fn failure_of_outdated(&self, outdated: Outdated) -> Failure {
        let cause = match outdated {
            Outdated::TooOld => self.cause_without_leader(),
            Outdated::Superseded => Cause::Unknown,
        };
        Failure::new(cause, &outdated.reason())
    }

    /// Describes why the servers in `scope` have not provided data.
    pub fn failure_of_fetch(&self, scope: &Scope, error: &FetchError) -> Failure {
        let token = TokenUse::Dns;
        let cause = match error {
            FetchError::Cluster(ClusterError::Denied(denial)) if denial.is_unknown_token() => {
                Cause::TokenNotFound { token }
            }
            FetchError::Cluster(ClusterError::Denied(Denial::Missing(_))) => {
                Cause::PermissionDenied { token }
            }
            FetchError::Cluster(
                ClusterError::Overloaded | ClusterError::TooManyWait | ClusterError::RateLimited,
            ) => Cause::Overloaded,
            FetchError::Unanswered(datacenter) => Cause::DatacenterUnreachable {
                datacenter: datacenter.clone(),
            },
            FetchError::TimedOut
            | FetchError::Cluster(
                ClusterError::NoLeader
                | ClusterError::LeadershipLost
                | ClusterError::NoPathToDatacenter,
            ) => self.cause_of_silence(scope, error),
            FetchError::Cluster(_) => Cause::Unknown,
        };
        match error {
            // The whole denial names the token, and what it may not read.
            FetchError::Cluster(ClusterError::Denied(Denial::Missing(missing))) => {
                let Rule {
                    resource, access, ..
                } = &missing.need;
                let text = format!("the lookup needs the permission '{resource}:{access}'");
                Failure::new(cause, &text)
            }
            _ => Failure::new(cause, error),
        }
    }

    fn cause_of_silence(&self, scope: &Scope, error: &FetchError) -> Cause {
        // The local servers tell the agent how to reach another datacenter, so they come first.
        if self.cluster.reaches_no_server() {
            return Cause::NoServers;
        }
        match (scope, error) {
            (Scope::Remote(datacenter), _) => Cause::DatacenterUnreachable {
                datacenter: datacenter.clone(),
            },
            (_, FetchError::TimedOut) if self.cluster.contact().known_leader => Cause::TimedOut,
            _ => Cause::NoLeader,
        }
    }

    fn cause_without_leader(&self) -> Cause {
        if self.cluster.reaches_no_server() {
            Cause::NoServers
        } else {
            Cause::NoLeader
        }
    }
}

/// Returns the activity that counts this agent's lookups in another datacenter.
pub fn lookups_in(datacenter: &str) -> Activity {
    Activity::of(Part::Dns).named(&format!("datacenter {datacenter}"))
}

/// Describes the name in a question, for the error of a failed lookup.
///
/// The name itself is shown only if it selects a whole local service, because only those who may
/// read that service see its failures. Any other name may be hidden from the reader, or may contain
/// the id of a prepared query, with which anybody can use the query's stored token.
fn shown_name(request: &Request, lookup: &Lookup) -> String {
    let kind = match lookup {
        Lookup::Service { tag: None, .. } | Lookup::Ingress(_) => return request.name.to_string(),
        Lookup::Service { service, .. } => return format!("a tag of the service {service}"),
        Lookup::Prepared(_) => "a prepared query",
        Lookup::Node(_) => "a node",
        Lookup::Virtual(_) => "a virtual address",
        Lookup::Address(_) | Lookup::Reverse(_) => "an address",
        Lookup::Elsewhere(..) => "a name in another datacenter",
        Lookup::Unknown => "a name",
    };
    kind.to_owned()
}

/// Why data for a lookup could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("no server has answered in time")]
    TimedOut,
    /// The lookup has asked several datacenters and found nothing, but this one did not answer.
    #[error("the datacenter {0:?} has not answered")]
    Unanswered(String),
}

/// Returns the cause of an empty answer and a description of it, or `None` if it is no failure.
/// `permissions` are those of the DNS token, if they are known.
fn why_empty(
    selection: &Selection,
    permissions: Option<&Permissions>,
) -> Option<(Cause, &'static str)> {
    let denied = Cause::PermissionDenied {
        token: TokenUse::Dns,
    };
    match selection.instances {
        Instances::Usable => None,
        Instances::Unhealthy => Some((Cause::NoInstance, "no instance passes its checks")),
        Instances::NoneInQuery { is_filtered: true } => Some((
            denied,
            "the token may not read the instances that the prepared query selects",
        )),
        Instances::NoneInQuery { is_filtered: false } => Some((
            Cause::NoInstance,
            "the prepared query finds no healthy instance",
        )),
        Instances::Absent | Instances::NoneSelected => {
            let lack = permissions.and_then(|token| missing_permission(token, &selection.service));
            if let Some(reason) = lack {
                return Some((denied, reason));
            }
            if selection.instances == Instances::NoneSelected {
                return None;
            }
            let reason = if permissions.is_some_and(Permissions::reads_catalog) {
                "the service has no instance"
            } else {
                "the service has no instance on a node that the agent's DNS token may read"
            };
            Some((Cause::NoInstance, reason))
        }
    }
}

/// Says what the token lacks, if it cannot see any instance of `service`.
fn missing_permission(permissions: &Permissions, service: &str) -> Option<&'static str> {
    if !permissions.allows(Resource::Service.read(service)) {
        return Some("the agent's DNS token may not read the service");
    }
    if !permissions.allows_any(Resource::Node, Access::Read) {
        return Some("the agent's DNS token may not read any node");
    }
    None
}

#[cfg(test)]
mod tests;
