//! One stream: what its client wants, what it has, and what it gets next.
//!
//! Invariants: traffic is sent to a cluster only when the client has it and its endpoints, and a
//! cluster is removed only when nothing has led to it for a while. Each type has at most one
//! unanswered response, so a slow client skips versions instead of filling a queue.
//!
//! Source: Envoy 1.39 documentation, "xDS REST and gRPC protocol".

mod preview;
mod subscription;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;

use self::subscription::{Delivery, Held, Subscription, WILDCARD};
use crate::messages::message;
use crate::snapshot::ResourceType::{Clusters, Endpoints, Listeners, Routes, Secrets};
use crate::snapshot::{INBOUND, Resource, ResourceType, Resources, Snapshot};
use crate::wire::{Protocol, Request, RequestError, Response};

/// For each type: more than the services of a large datacenter.
const NAMES_MAX: usize = 8192;
/// Room for a subset, a service, a datacenter and a trust domain.
const NAME_BYTES_MAX: usize = 1024;

/// A request keeps its route until it ends, and each of its retries looks the cluster up again.
const CLUSTER_REMOVAL_DELAY: Duration = Duration::from_secs(60);

pub struct Session {
    protocol: Protocol,
    subscriptions: SortedMap<ResourceType, Subscription>,
    last_nonce: u64,
    /// The clusters to which no route of the client leads, with the time of their removal.
    unused_clusters: SortedMap<String, Duration>,
    /// True for grpc-go: see `preview`.
    pub needs_preview: bool,
}

/// A client's answer to a response.
#[derive(Debug, PartialEq, Eq)]
pub enum Reaction {
    Accepted(ResourceType),
    Rejected(ResourceType, String),
}

impl Session {
    pub fn new(protocol: Protocol) -> Session {
        Session {
            protocol,
            subscriptions: SortedMap::new(),
            last_nonce: 0,
            unused_clusters: SortedMap::new(),
            needs_preview: false,
        }
    }

    /// # Errors
    /// If the client asks for too much.
    pub fn receive(&mut self, request: Request) -> Result<Option<Reaction>, RequestError> {
        let Some(kind) = request.kind else {
            return Ok(None);
        };
        if request
            .subscribe
            .iter()
            .any(|name| name.len() > NAME_BYTES_MAX)
        {
            return Err(RequestError::LongName(NAME_BYTES_MAX));
        }
        let is_first = !self.subscriptions.contains_key(&kind);
        let subscription = self.subscriptions.entry(kind).or_default();
        subscription.change_names(self.protocol, &request);
        if is_first {
            let wants_all = kind.is_root() && request.subscribe.is_empty();
            subscription
                .names
                .extend(wants_all.then(|| WILDCARD.to_owned()));
            subscription.held = request
                .known
                .into_iter()
                .map(|(name, version)| (name, Held::earlier(version)))
                .collect();
        }
        if subscription.names.len().max(subscription.held.len()) > NAMES_MAX {
            return Err(RequestError::TooManyNames(NAMES_MAX));
        }
        if subscription
            .unanswered
            .take_if(|nonce| *nonce == request.nonce)
            .is_none()
        {
            return Ok(None);
        }
        subscription.settle(request.rejection.as_ref(), self.protocol.lists_all(kind));
        Ok(Some(
            request.rejection.map_or(Reaction::Accepted(kind), |why| {
                Reaction::Rejected(kind, why)
            }),
        ))
    }

    /// The responses that bring the client closer to a snapshot.
    pub fn respond(&mut self, snapshot: &Snapshot, now: Duration) -> Vec<Response> {
        self.note_unused_clusters(snapshot, now);
        // A cluster that waits for its removal still asks for its secrets.
        if let Some(secrets) = self
            .subscriptions
            .get_mut(&Secrets)
            .filter(|_| snapshot.is_whole())
        {
            secrets.forget_rejections_except(snapshot.of(Secrets));
        }
        let mut responses = Vec::new();
        for kind in ResourceType::ALL {
            responses.extend(self.fallback(kind));
            let Some(response) = self.response(kind, snapshot, now) else {
                continue;
            };
            self.last_nonce += 1;
            let changed = self
                .subscriptions
                .entry(kind)
                .or_default()
                .record(&response);
            // Envoy uses a changed cluster only after it has received its endpoints again.
            if let (Clusters, Some(endpoints)) = (kind, self.subscriptions.get_mut(&Endpoints)) {
                let outdated = endpoints
                    .held
                    .iter_mut()
                    .filter(|(name, _)| changed.contains(*name));
                outdated.for_each(|(_, held)| held.version.clear());
            }
            responses.push(response);
        }
        responses
    }

    /// When [`Session::respond`] next has something to do by itself.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        self.unused_clusters
            .values()
            .copied()
            .filter(|at| *at > now)
            .min()
    }

    fn note_unused_clusters(&mut self, snapshot: &Snapshot, now: Duration) {
        let is_settled = snapshot.is_whole() && self.has_current_routes(snapshot);
        let Some(clusters) = self.subscriptions.get(&Clusters) else {
            return;
        };
        let is_gone = |name: &str| !snapshot.of(Clusters).contains_key(name);
        self.unused_clusters
            .retain(|name, _| is_gone(name) && clusters.held.contains_key(name));
        // gRPC asks for clusters by name, and keeps each for as long as a call uses it.
        let delay = if clusters.names.contains(WILDCARD) {
            CLUSTER_REMOVAL_DELAY
        } else {
            Duration::ZERO
        };
        for name in clusters
            .held
            .keys()
            .filter(|name| is_settled && is_gone(name))
        {
            self.unused_clusters
                .entry(name.clone())
                .or_insert(now + delay);
        }
    }

    /// About as much memory as the names and versions take that the client has sent or been sent.
    pub fn bytes(&self) -> usize {
        /// A string, and its part of a map.
        const ITEM_BYTES: usize = 96;
        let of_type = |Subscription { names, held, .. }: &Subscription| {
            let held = held.iter().flat_map(|(name, held)| [name, &held.version]);
            names
                .iter()
                .chain(held)
                .map(|text| ITEM_BYTES + text.len())
                .sum::<usize>()
        };
        self.subscriptions.values().map(of_type).sum()
    }

    /// The names that the client asks for, apart from the wildcard.
    pub fn names(&self, kind: ResourceType) -> impl Iterator<Item = &String> {
        let names = self
            .subscriptions
            .get(&kind)
            .into_iter()
            .flat_map(|subscription| &subscription.names);
        names.filter(|name| *name != WILDCARD)
    }

    pub fn wants_all(&self, kind: ResourceType) -> bool {
        self.subscriptions
            .get(&kind)
            .is_some_and(|subscription| subscription.names.contains(WILDCARD))
    }

    /// Why the client has rejected its last response of a type.
    pub fn rejections(&self) -> impl Iterator<Item = (ResourceType, &String)> {
        let all = self.subscriptions.iter();
        all.filter_map(|(kind, subscription)| Some((*kind, subscription.rejection.as_ref()?)))
    }

    /// The nonce of the oldest response that the client has not answered.
    pub fn unanswered(&self) -> Option<u64> {
        self.subscriptions
            .values()
            .filter_map(|subscription| subscription.unanswered.as_ref()?.parse().ok())
            .min()
    }

    /// True if the client has accepted all that it was sent, and that is all of a snapshot.
    pub fn has_accepted(&self, snapshot: &Snapshot) -> bool {
        let is_sent =
            !snapshot.is_loading && (!snapshot.is_partial || self.protocol == Protocol::Delta);
        is_sent && self.unanswered().is_none() && self.rejections().next().is_none()
    }

    /// Offers the rejected resources again: a busy port may be free by now.
    pub fn retry_rejected(&mut self) {
        let held = self
            .subscriptions
            .values_mut()
            .flat_map(|subscription| subscription.held.values_mut());
        held.filter(|held| held.status == Delivery::Rejected)
            .for_each(|held| held.version.clear());
    }

    /// The resource that it replaces stays rejected, so it is reported and offered again.
    fn fallback(&mut self, kind: ResourceType) -> Option<Response> {
        let subscription = self.subscriptions.get_mut(&kind)?;
        let resources = vec![subscription.fallback.take()?];
        self.last_nonce += 1;
        let nonce = subscription
            .unanswered
            .insert(self.last_nonce.to_string())
            .clone();
        Some(Response {
            kind,
            nonce,
            resources,
            removed: Vec::new(),
        })
    }

    fn response(&self, kind: ResourceType, snapshot: &Snapshot, now: Duration) -> Option<Response> {
        let subscription = self
            .subscriptions
            .get(&kind)
            .filter(|subscription| subscription.unanswered.is_none())?;
        let is_first = kind.is_root() && !subscription.has_responded;
        let (mut resources, is_complete) = self.due(kind, subscription, snapshot);
        // A client that has reconnected may not have named its routes yet.
        let may_remove = kind.is_root()
            && snapshot.is_whole()
            && is_complete
            && (kind == Listeners || !is_first && self.has_current_routes(snapshot));
        let is_obsolete = |name: &String| match kind {
            Clusters => may_remove && self.unused_clusters.get(name).is_some_and(|at| *at <= now),
            Listeners if snapshot.is_partial => {
                let mut prefixes = snapshot.listener_prefixes.iter();
                is_complete
                    && prefixes.any(|prefix| name.starts_with(prefix))
                    && !snapshot.of(kind).contains_key(name)
            }
            _ => may_remove && !snapshot.of(kind).contains_key(name),
        };
        let removed: Vec<_> = subscription
            .held
            .keys()
            .filter(|name| is_obsolete(name))
            .cloned()
            .collect();
        let has_news = !resources.is_empty() || !removed.is_empty() || is_first && is_complete;
        // A list of all resources would delete the ones that a partial snapshot lacks.
        let would_delete = snapshot.is_partial && self.protocol.lists_all(kind);
        if !has_news || would_delete || is_first && snapshot.is_loading {
            return None;
        }
        if self.protocol.lists_all(kind) {
            for (name, held) in subscription
                .held
                .iter()
                .filter(|(name, _)| !is_obsolete(name))
            {
                if let Some(resource) = held.resource.as_ref().or(snapshot.of(kind).get(name)) {
                    resources.entry(name.clone()).or_insert(resource.clone());
                }
            }
        } else {
            let mut suspects = resources.remove_if(|name, _| subscription.has_rejected(name));
            if resources.is_empty() && removed.is_empty() {
                resources.extend(suspects.next());
            }
        }
        let nonce = (self.last_nonce + 1).to_string();
        Some(Response {
            kind,
            nonce,
            resources: resources.into_iter().collect(),
            removed,
        })
    }

    /// The resources that can be sent now, and false if others wait for their clusters.
    fn due(
        &self,
        kind: ResourceType,
        subscription: &Subscription,
        snapshot: &Snapshot,
    ) -> (Resources, bool) {
        // A first list without a resource would delete that from a client that has reconnected.
        let cannot_wait = self.protocol.lists_all(kind) && !subscription.has_responded;
        // gRPC learns the names of its clusters from its routes.
        let asks_by_name = kind == Routes && !self.wants_all(Clusters);
        let mut due = Resources::new();
        let mut is_complete = true;
        for (name, resource) in subscription.lacking(snapshot.of(kind)) {
            let is_new = subscription
                .held
                .get(name)
                .is_none_or(|held| held.resource.is_none());
            if cannot_wait
                || asks_by_name && (is_new || !self.needs_preview)
                || resource
                    .clusters
                    .iter()
                    .all(|cluster| self.is_ready(cluster, snapshot))
            {
                due.insert(name.clone(), subscription.next_spelling(name, resource));
            } else if asks_by_name {
                due.extend(
                    subscription
                        .preview(name, resource)
                        .map(|preview| (name.clone(), preview)),
                );
            } else {
                is_complete = false;
            }
        }
        let gone = self
            .names(kind)
            .filter(|name| snapshot.is_whole() && !snapshot.of(kind).contains_key(*name));
        for name in gone {
            let held = subscription.held.get(name);
            let last = self
                .last_version(kind, name, held, snapshot)
                .filter(|last| held.is_none_or(|held| held.version != last.version));
            due.extend(last.map(|last| (name.clone(), last)));
        }
        (due, is_complete)
    }

    /// What a client needs of a resource that is gone, while it still uses that.
    fn last_version(
        &self,
        kind: ResourceType,
        name: &str,
        held: Option<&Held>,
        snapshot: &Snapshot,
    ) -> Option<Arc<Resource>> {
        let empty = match (kind, held) {
            // Connections that drain keep their routes, and would miss every later deny.
            (Routes, _) if name.ends_with(INBOUND) => message!(RouteTable { name }).packed(),
            // Envoy takes no further clusters while one waits for its endpoints.
            (Endpoints, Some(held)) => return held.resource.clone(),
            (Endpoints, None)
                if self.wants_all(Clusters) && !snapshot.of(Clusters).contains_key(name) =>
            {
                message!(Assignment { cluster_name: name }).packed()
            }
            _ => return None,
        };
        Some(Arc::new(Resource {
            is_placeholder: true,
            ..empty.into()
        }))
    }

    /// True if there is nothing to wait for before traffic goes to a cluster.
    fn is_ready(&self, cluster: &str, snapshot: &Snapshot) -> bool {
        let Some(clusters) = self.subscriptions.get(&Clusters) else {
            return true;
        };
        let has = |kind| {
            let held = self
                .subscriptions
                .get(&kind)
                .and_then(|subscription| subscription.held.get(cluster));
            held.is_some_and(|held| held.status != Delivery::Sent)
        };
        let is_rejected = clusters.has_rejected(cluster);
        let Some(resource) = snapshot.of(Clusters).get(cluster) else {
            return !snapshot.is_loading && clusters.wants(cluster);
        };

        // A cluster that was gone for a moment may have been given an empty list.
        let held = self
            .subscriptions
            .get(&Endpoints)
            .and_then(|subscription| subscription.held.get(cluster));
        let stand_in = held
            .and_then(|held| held.resource.as_ref())
            .filter(|resource| resource.is_placeholder);
        let current = snapshot
            .of(Endpoints)
            .get(cluster)
            .map(|resource| &resource.version);
        let has_endpoints =
            has(Endpoints) && stand_in.is_none_or(|resource| current == Some(&resource.version));
        has(Clusters) && (has_endpoints || !resource.needs_endpoints || is_rejected)
    }

    fn has_current_routes(&self, snapshot: &Snapshot) -> bool {
        [Listeners, Routes]
            .into_iter()
            .all(|kind| match self.subscriptions.get(&kind) {
                Some(subscription) => {
                    let is_settled =
                        subscription.unanswered.is_none() && subscription.rejection.is_none();
                    is_settled && subscription.lacking(snapshot.of(kind)).next().is_none()
                }
                // A proxy that has reconnected will still say which ones it has.
                None => snapshot.of(Listeners).is_empty() || snapshot.of(kind).is_empty(),
            })
    }
}
