//! What a stream follows: the plan of a proxy, or the services that its client asks for.

use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};
use tribune_base::task::Task;
use tribune_http_api::{Api, HttpError, access};
use tribune_http_endpoints::mesh::proxy::accept;
use tribune_mesh_control::ControlError;
use tribune_mesh_control::direct::{self, Readable};
use tribune_mesh_control::updater::{self, ProxyRequest, Updates};
use tribune_mesh_model::stream::{Report, Update};
use tribune_pki::{CertificateInfo, built_in};
use tribune_sorted::SortedMap;
use tribune_state::Caller;
use tribune_xds::wire::Node;
use tribune_xds::{DirectClient, Inputs, ResourceType, Session, Snapshot};

use super::status::{Code, Status};

/// The most service subscriptions that the agent holds in total for xDS clients that are not mesh
/// proxies, such as gRPC programs.
pub(super) const SERVICES_MAX: usize = 65_536;
/// The most services that one xDS stream may subscribe to if its client is Envoy or asks for all
/// Envoy clusters, and so may need every service in the catalog. It equals the limit on resource
/// names of one type in a stream.
const SERVICES_PER_STREAM_MAX: usize = 8192;
/// The most services that one xDS stream may subscribe to if its client requests each service by
/// name, as a gRPC program does. Each service takes about 40 kB of memory.
const NAMED_SERVICES_MAX: usize = 2048;
/// Limits the warnings per client to what fits on a line of `tribune why xds`.
const WARNINGS_MAX: usize = 5;

/// The data that one xDS stream sends to its client and keeps up to date: either the configuration
/// of one mesh proxy, or a set of services.
pub(super) struct Subject {
    api: Arc<Api>,
    caller: Caller,
    id: String,
    /// The state of an xDS client that connects to services directly, such as a gRPC program. It is
    /// `None` if the client is a mesh proxy.
    direct: Option<Direct>,
    /// The subscriptions that deliver updates for this xDS stream, one per service, keyed by the
    /// service's name. A mesh proxy has a single subscription, keyed by the proxy's id.
    sources: SortedMap<String, UpdateSource>,
    /// A cache of the combined xDS resources of all entries in `sources`. Any change resets it to
    /// `None`.
    snapshot: Option<Snapshot>,
    started: Instant,
    last_problem: String,
}

/// An xDS client that connects to services directly instead of through a sidecar proxy, such as a
/// gRPC program or an Envoy outside the mesh.
struct Direct {
    client: DirectClient,
    is_envoy: bool,
    /// The services that the client receives, as Envoy clusters, when it sends a wildcard request
    /// for clusters. If the list is empty, it receives every service that its token may read.
    chosen: Vec<String>,
    lists_services: bool,
    /// The services that the client receives as clusters. For other services, it may receive only
    /// endpoints or routes.
    clusters: BTreeSet<String>,
    readable: Readable,
    next_readable: Task<Result<Readable, ControlError>>,
    slots: Arc<Semaphore>,
}

struct UpdateSource {
    updates: Updates,
    inputs: Inputs,
    snapshot: Snapshot,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Subject {
    pub async fn start(
        api: Arc<Api>,
        request: ProxyRequest,
        node: Node,
        slots: Arc<Semaphore>,
    ) -> Result<Subject, HttpError> {
        let registered = api.local.as_ref().and_then(|local| local.service(&node.id));
        let is_registered = registered.is_some_and(|row| !row.kind.is_empty());
        let is_grpc = node.is_grpc();
        let caller = request.caller.clone();
        let mut sources = SortedMap::new();
        let mut direct = None;
        if !is_grpc && (node.is_proxy || is_registered) {
            access::refuse_blocked(&api, "/v1/agent/connect/ca/leaf/")?;
            let updates = updater::of_registered(api.mesh(), node.id.clone(), request).await?;
            sources.insert(node.id.clone(), UpdateSource::new(updates, false, None));
        } else {
            access::refuse_blocked(&api, "/v1/health/service/")?;
            let mut readable = direct::readable(api.mesh(), caller.clone(), false).await?;
            direct = Some(Direct {
                client: DirectClient {
                    is_grpc,
                    zone: node.zone,
                },
                is_envoy: node.program == "envoy",
                chosen: node.services,
                lists_services: false,
                clusters: BTreeSet::new(),
                next_readable: readable.take_next(),
                readable,
                slots,
            });
        }
        Ok(Subject {
            api,
            caller,
            id: node.id,
            direct,
            sources,
            snapshot: None,
            started: Instant::now(),
            last_problem: String::new(),
        })
    }

    pub fn is_proxy(&self) -> bool {
        self.direct.is_none()
    }

    pub fn snapshot(&mut self) -> &Snapshot {
        self.snapshot.get_or_insert_with(|| {
            let mut all = Snapshot::default();
            all.is_loading = self
                .direct
                .as_ref()
                .is_some_and(|direct| direct.lists_services && direct.readable.services.is_none());
            for source in self.sources.values() {
                all.extend(&source.snapshot);
            }
            if let Some(direct) = &self.direct {
                all.keep_clusters(&direct.clusters);
            }
            all
        })
    }

    /// Returns why the client's configuration is incomplete, or an empty string if it is complete.
    pub fn waits_for(&mut self) -> String {
        if !self.snapshot().is_loading {
            String::new()
        } else if self.last_problem.is_empty() {
            "the servers have not answered yet".to_owned()
        } else {
            self.last_problem.clone()
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        self.sources
            .values()
            .flat_map(|source| source.inputs.warnings())
            .take(WARNINGS_MAX)
            .collect()
    }

    /// Subscribes to the services that the xDS client currently requests in `session`, and
    /// unsubscribes from all others. Does nothing if the client is a mesh proxy.
    pub fn follow(&mut self, session: &Session) -> Result<(), Status> {
        let Some(direct) = &mut self.direct else {
            return Ok(());
        };
        for name in session.names(ResourceType::Listeners).chain(&direct.chosen) {
            direct.readable.require(name).map_err(HttpError::from)?;
        }
        let kinds = ResourceType::ALL
            .into_iter()
            .filter(|kind| *kind != ResourceType::Secrets);
        let mut wanted: BTreeSet<_> = kinds
            .flat_map(|kind| session.names(kind))
            .cloned()
            .collect();
        let mut clusters = BTreeSet::new();
        if session.wants_all(ResourceType::Clusters) {
            if direct.chosen.is_empty() && !direct.lists_services {
                direct.lists_services = true;
                direct.next_readable = direct::readable(self.api.mesh(), self.caller.clone(), true);
                self.snapshot = None;
            }
            let routed = session
                .names(ResourceType::Routes)
                .filter_map(|name| self.sources.get(name));
            let listed = direct
                .chosen
                .iter()
                .chain(direct.readable.services.iter().flatten());
            clusters.extend(
                listed
                    .chain(routed.flat_map(|source| source.snapshot.routed_clusters()))
                    .cloned(),
            );
        }
        clusters.extend(session.names(ResourceType::Clusters).cloned());
        wanted.extend(clusters.iter().cloned());

        let may_follow_all = direct.is_envoy || session.wants_all(ResourceType::Clusters);
        let services_max = if may_follow_all {
            SERVICES_PER_STREAM_MAX
        } else {
            NAMED_SERVICES_MAX
        };
        if wanted.len() > services_max {
            let message = format!("the stream follows more than {services_max} services");
            return Err(Status::new(Code::ResourceExhausted, message));
        }

        if !wanted.iter().eq(self.sources.keys()) || clusters != direct.clusters {
            direct.clusters = clusters;
            self.snapshot = None;
            // Keep the subscriptions to services that the client still wants. Removing their names
            // from `wanted` leaves only the services that need a new subscription.
            self.sources.retain(|name, _| wanted.remove(name));
            for name in wanted {
                let Ok(slot) = direct.slots.clone().try_acquire_owned() else {
                    let message =
                        format!("the agent's xDS clients already follow {SERVICES_MAX} services");
                    return Err(Status::new(Code::ResourceExhausted, message));
                };
                let updates =
                    updater::of_service(self.api.mesh(), self.caller.clone(), name.clone())?;
                self.sources.insert(
                    name,
                    UpdateSource::new(updates, direct.client.is_grpc, Some(slot)),
                );
            }
        }
        Ok(())
    }

    /// Waits until the xDS resources for this stream's client may have changed. Dropping the future
    /// loses no update.
    pub async fn changed(&mut self) -> Result<(), Status> {
        let deadline = self
            .sources
            .values()
            .filter_map(|source| source.inputs.deadline())
            .min();
        let mut expiry = std::pin::pin!(until(deadline.map(|time| self.started + time)));
        poll_fn(|context| {
            let is_due = expiry.as_mut().poll(context).is_ready();
            self.take_changes(context)?;
            if is_due || self.snapshot.is_none() {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    fn take_changes(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        if let Some(direct) = &mut self.direct
            && let Poll::Ready(readable) = direct.next_readable.as_mut().poll(context)
        {
            direct.readable = readable.map_err(HttpError::from)?;
            direct.next_readable = direct.readable.take_next();
            self.snapshot = None;
        }
        let now = self.started.elapsed();
        for (name, source) in &mut self.sources {
            let mut has_changed = source.inputs.expire(now);
            while let Poll::Ready(update) = source.updates.poll_recv(context) {
                let update = update.ok_or_else(|| end_of_updates(&self.api, &source.updates))?;
                if let Some(life) = certificate_life(&update) {
                    source.inputs.set_certificate_life(life);
                }
                for why in source.inputs.take(update, now) {
                    if why == self.last_problem {
                        continue;
                    }
                    tracing::warn!(
                        client = self.id,
                        why,
                        "the configuration of an xDS client is incomplete"
                    );
                    self.last_problem = why;
                }
                has_changed = true;
            }
            if has_changed {
                self.snapshot = None;
                source.snapshot = match &self.direct {
                    Some(direct) => tribune_xds::of_service(name, &source.inputs, &direct.client),
                    None => tribune_xds::of_proxy(&source.inputs),
                };
            }
        }
        Ok(())
    }

    /// Records that a mesh proxy has applied the latest configuration that the agent computed for
    /// it. Call this when the xDS client has accepted everything that it was sent.
    pub fn confirm(&self) {
        if self.is_proxy()
            && let Some(source) = self.sources.get(&self.id)
        {
            let roster = &self.api.caches.mesh.roster;
            roster.confirm(source.inputs.plan_version(), None);
        }
    }

    /// Runs the proxy's health check now, so that it gets traffic without a wait.
    pub fn report_listening(&self) -> impl Future<Output = ()> + use<> {
        let report = accept(
            self.api.clone(),
            self.caller.clone(),
            Report::Listening(self.id.clone()),
        );
        // Ignore errors: this call only makes the proxy's health check run early, and the check
        // still runs at its usual time.
        async { drop(report.await) }
    }
}

impl UpdateSource {
    fn new(updates: Updates, is_grpc: bool, slot: Option<OwnedSemaphorePermit>) -> UpdateSource {
        UpdateSource {
            updates,
            inputs: Inputs::new(is_grpc),
            snapshot: Snapshot::loading(),
            _slot: slot,
        }
    }
}

/// The time from the signing of an update's certificate to its expiry.
fn certificate_life(update: &Update) -> Option<Duration> {
    let Update::Certificate(certificate) = update else {
        return None;
    };
    let leaf = CertificateInfo::parse_pem(certificate.chain.as_bytes())
        .into_iter()
        .next()?;
    let life_s = leaf.not_after_s - built_in::made_at_s(leaf.not_before_s);
    life_s.try_into().ok().map(Duration::from_secs)
}

fn end_of_updates(api: &Api, updates: &Updates) -> Status {
    if let Some(refusal) = updates.refusal() {
        refusal.into()
    } else if api.lifecycle.ending.is_cancelled() {
        Status::new(Code::Unavailable, "the agent is shutting down")
    } else {
        Status::new(
            Code::PermissionDenied,
            "the token has expired, was deleted, or has lost its permission",
        )
    }
}

/// Sleeps until `time`, or forever if it is `None`.
pub(super) async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
