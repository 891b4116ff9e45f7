//! Counts which lookups succeed and which fail, for `tribune status`. See ADR 45.
//!
//! A lookup of a service fails if the agent cannot answer it, or if it finds no instance to list.
//! An empty answer is no failure if it says nothing about the service: the name has a tag that no
//! instance has, or the instances have no record of the requested type. Lookups in another
//! datacenter are counted for that datacenter, which itself reports the health of its services.
//!
//! Access control hides instances without an error. So the task `explain_empty_answers` checks the
//! DNS token before it counts an empty answer, and no client waits for that.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;
use tribune_cluster::causes::{cause_in, cause_of_no_answer};
use tribune_cluster::{Cluster, ClusterError, Consistency};
use tribune_reporting::{
    Activity, Cause, Failure, Outcomes, Part, TokenUse, Tracker, TrackerTable,
};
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

/// The trackers of all DNS listeners of an agent.
pub struct LookupOutcomes {
    cluster: Arc<dyn Cluster>,
    services: TrackerTable<String>,
    datacenters: TrackerTable<String>,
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
            services: TrackerTable::new(outcomes),
            datacenters: TrackerTable::new(outcomes),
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
                self.with_datacenter(label, Tracker::succeeded);
            }
            return None;
        }
        let Some(selection) = selection else {
            self.other_names.succeeded();
            return None;
        };
        if selection.instances == Instances::Usable {
            return self.with_service(&selection.service, |tracker| {
                tracker.succeeded();
                tracker.clone()
            });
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
                self.with_service(service.as_str(), count);
            }
            Lookup::Elsewhere(label, _) => self.with_datacenter(label, count),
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

    fn with_service<T>(&self, service: &str, count: impl FnOnce(&Tracker) -> T) -> Option<T> {
        let activity = || Activity::of(Part::Dns).for_service(service);
        self.services.with(service, activity, count)
    }

    fn with_datacenter(&self, name: &str, count: impl FnOnce(&Tracker)) {
        self.datacenters.with(name, || lookups_in(name), count);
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
        self.with_service(&selection.service, |tracker| {
            tracker.failed(cause, &format_args!("{name} has no records: {reason}"));
        });
    }

    /// Describes why the agent does not answer from the data that it has.
    pub fn failure_of_outdated(&self, outdated: Outdated) -> Failure {
        let cause = match outdated {
            Outdated::TooOld => cause_of_no_answer(&*self.cluster, None),
            Outdated::Superseded => Cause::Unknown,
        };
        Failure::new(cause, &outdated.reason())
    }

    /// Describes why the servers in `scope` have not provided data.
    pub fn failure_of_fetch(&self, scope: &Scope, error: &FetchError) -> Failure {
        let cluster = &*self.cluster;
        let remote = match scope {
            Scope::Remote(datacenter) => Some(datacenter.as_str()),
            Scope::Home | Scope::All => None,
        };
        let cause = match error {
            FetchError::Cluster(error) => cause_in(cluster, remote, error, TokenUse::Dns),
            FetchError::Unanswered(datacenter) => cause_of_no_answer(cluster, Some(datacenter)),
            FetchError::TimedOut => match cause_of_no_answer(cluster, remote) {
                Cause::NoLeader if cluster.contact().known_leader => Cause::TimedOut,
                cause => cause,
            },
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
