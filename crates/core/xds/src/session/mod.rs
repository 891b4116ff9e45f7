//! The state of one xDS stream: what its client wants, what it has, and what it gets next. A
//! `Snapshot` has the resources that the client should have, and a `Subscription` records, for one
//! type, those that it holds. Each response sends the difference. A snapshot is "whole" unless it
//! is still loading or is partial; only then does a missing resource count as deleted.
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

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tribune_sorted::SortedMap;

use self::subscription::{Delivery, Held, Subscription, WILDCARD};
use crate::messages::message;
use crate::snapshot::ResourceType::{Clusters, Endpoints, Listeners, Routes, Secrets};
use crate::snapshot::{INBOUND, Resource, ResourceType, Resources, Snapshot};
use crate::wire::{Protocol, Request, RequestError, Response};

/// The most resource names of one type on a stream, which is more than a large datacenter has
/// services.
const NAMES_MAX: usize = 8192;
/// The longest resource name, enough for a subset, a service, a datacenter and a trust domain.
const NAME_BYTES_MAX: usize = 1024;

/// How long a cluster stays after the last route to it is gone. A request keeps its route until it
/// ends, and each of its retries looks the cluster up again.
const CLUSTER_REMOVAL_DELAY: Duration = Duration::from_secs(60);

pub struct Session {
    protocol: Protocol,
    subscriptions: SortedMap<ResourceType, Subscription>,
    /// The number of the last response. The client quotes it when it accepts or rejects that
    /// response.
    last_nonce: u64,
    /// The Envoy clusters that the client's routes have stopped using, each with the time at which
    /// it is due to be removed from the client.
    unused_clusters: SortedMap<String, Duration>,
    /// True for a client such as grpc-go, which fails calls if it gets routes to clusters that it
    /// has not loaded yet. Before new routes, such a client is sent a *preview*: its old routes,
    /// plus dummy routes that make it load the new clusters.
    pub needs_preview: bool,
}

/// A client's answer to a response.
#[derive(Debug, PartialEq, Eq)]
pub enum Reaction {
    Accepted(ResourceType),
    Rejected(ResourceType, String),
}

/// The new or changed xDS resources of one type that are ready to be sent to the client.
struct DueResources {
    resources: Resources,
    /// False if some resources are held back until the client has the Envoy clusters that they
    /// refer to. A route table for a gRPC client does not count as held back, because that client
    /// is first sent dummy routes that make it load the clusters.
    is_all_sendable: bool,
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

    /// Processes a request from the xDS client. If the request accepts (ACK) or rejects (NACK) the
    /// last response, returns which of the two it does.
    ///
    /// # Errors
    /// Fails if the client subscribes to too many names, or to a name that is too long.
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

        let is_first_request = !self.subscriptions.contains_key(&kind);
        let subscription = self.subscriptions.entry(kind).or_default();
        subscription.change_names(self.protocol, &request);
        if is_first_request {
            let wants_all = kind.is_root() && request.subscribe.is_empty();
            if wants_all {
                subscription.names.insert(WILDCARD.to_owned());
            }
            subscription.held = request
                .known
                .into_iter()
                .map(|(name, version)| (name, Held::earlier(version)))
                .collect();
        }
        if subscription.names.len().max(subscription.held.len()) > NAMES_MAX {
            return Err(RequestError::TooManyNames(NAMES_MAX));
        }

        let answers_last_response = subscription.unanswered.as_ref() == Some(&request.nonce);
        if !answers_last_response {
            return Ok(None);
        }
        subscription.unanswered = None;
        subscription.settle(request.rejection.as_ref(), self.protocol.lists_all(kind));
        Ok(Some(match request.rejection {
            Some(reason) => Reaction::Rejected(kind, reason),
            None => Reaction::Accepted(kind),
        }))
    }

    /// Returns the xDS responses to send next in order to update the client to `snapshot`. A full
    /// update can take several calls, because some resources must wait until the client has
    /// acknowledged others.
    pub fn respond(&mut self, snapshot: &Snapshot, now: Duration) -> Vec<Response> {
        self.note_unused_clusters(snapshot, now);
        // Forget the rejections of deleted TLS secrets now. Otherwise the operator would keep
        // seeing their errors until the unused clusters that refer to them are removed, which is
        // delayed.
        if snapshot.is_whole()
            && let Some(secrets) = self.subscriptions.get_mut(&Secrets)
        {
            secrets.forget_rejections_except(snapshot.of(Secrets));
        }
        let mut responses = Vec::new();
        for kind in ResourceType::ALL {
            if let Some(fallback) = self.fallback(kind) {
                responses.push(fallback);
            }
            let Some(response) = self.response(kind, snapshot, now) else {
                continue;
            };
            self.last_nonce += 1;
            let changed = self
                .subscriptions
                .entry(kind)
                .or_default()
                .record(&response);
            // When a cluster changes, Envoy waits for a new list of the cluster's endpoints before
            // it uses the cluster. So send the endpoints again, even if they are unchanged.
            if kind == Clusters
                && let Some(endpoints) = self.subscriptions.get_mut(&Endpoints)
            {
                mark_for_resending(endpoints, &changed);
            }
            responses.push(response);
        }
        responses
    }

    /// Returns when to call [`Session::respond`] again even if nothing changes. Unused Envoy
    /// clusters are removed only after a delay, and this is the time at which the next one is due.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        self.unused_clusters
            .values()
            .copied()
            .filter(|at| *at > now)
            .min()
    }

    /// Schedules the removal of the client's Envoy clusters that are not in `snapshot`, the desired
    /// configuration. Nothing is scheduled until the client has accepted the current routes,
    /// because its old routes may still use those clusters.
    fn note_unused_clusters(&mut self, snapshot: &Snapshot, now: Duration) {
        let is_settled = snapshot.is_whole() && self.has_current_routes(snapshot);
        let Some(clusters) = self.subscriptions.get(&Clusters) else {
            return;
        };
        let is_gone = |name: &str| !snapshot.of(Clusters).contains_key(name);
        self.unused_clusters
            .retain(|name, _| is_gone(name) && clusters.held.contains_key(name));
        // Envoy subscribes to all clusters, and its running requests may still need an unused one,
        // so the removal is delayed. A gRPC client subscribes by name and keeps each cluster while
        // a call uses it, so it needs no delay.
        let delay = if clusters.names.contains(WILDCARD) {
            CLUSTER_REMOVAL_DELAY
        } else {
            Duration::ZERO
        };
        for name in clusters.held.keys() {
            if is_settled && is_gone(name) {
                self.unused_clusters
                    .entry(name.clone())
                    .or_insert(now + delay);
            }
        }
    }

    /// Estimates the memory of the resource names and versions that the session stores.
    pub fn bytes(&self) -> usize {
        self.subscriptions.values().map(subscription_bytes).sum()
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

    /// Returns each resource type that the client has rejected, with the client's reason.
    pub fn rejections(&self) -> impl Iterator<Item = (ResourceType, &String)> {
        self.subscriptions
            .iter()
            .filter_map(|(kind, subscription)| Some((*kind, subscription.rejection.as_ref()?)))
    }

    /// The nonce of the oldest response that the client has not answered.
    pub fn unanswered(&self) -> Option<u64> {
        self.subscriptions
            .values()
            .filter_map(|subscription| subscription.unanswered.as_ref()?.parse().ok())
            .min()
    }

    /// Returns true if the whole snapshot has been sent, and the client has accepted all of it.
    pub fn has_accepted(&self, snapshot: &Snapshot) -> bool {
        // The state-of-the-world protocol cannot send a partial list of listeners or clusters.
        let can_be_sent = !snapshot.is_partial || self.protocol == Protocol::Delta;
        let is_sent = !snapshot.is_loading && can_be_sent;
        is_sent && self.unanswered().is_none() && self.rejections().next().is_none()
    }

    /// Marks the resources that the xDS client has rejected, so that they are sent to it again. The
    /// cause of a rejection may be temporary. For example, Envoy rejects a listener if another
    /// program is using the listener's port.
    pub fn retry_rejected(&mut self) {
        for subscription in self.subscriptions.values_mut() {
            for held in subscription.held.values_mut() {
                if held.status == Delivery::Rejected {
                    held.send_again();
                }
            }
        }
    }

    /// If the client has just rejected a resource that has a simpler fallback
    /// (`Resource::fallback`), returns a response with that fallback.
    ///
    /// The original resource stays marked as rejected. The operator therefore still sees the error,
    /// and `retry_rejected` later sends the original again, in case the cause was temporary.
    fn fallback(&mut self, kind: ResourceType) -> Option<Response> {
        let subscription = self.subscriptions.get_mut(&kind)?;
        let resources = vec![subscription.fallback.take()?];
        self.last_nonce += 1;
        let nonce = self.last_nonce.to_string();
        subscription.unanswered = Some(nonce.clone());
        Some(Response {
            kind,
            nonce,
            resources,
            removed: Vec::new(),
        })
    }

    /// Builds the next response for one resource type. Returns `None` if there is nothing to send
    /// yet, or if the client has not answered the previous response.
    fn response(&self, kind: ResourceType, snapshot: &Snapshot, now: Duration) -> Option<Response> {
        let subscription = self
            .subscriptions
            .get(&kind)
            .filter(|subscription| subscription.unanswered.is_none())?;
        // The first response for listeners or clusters (the root types) needs special care, because
        // a new client waits for it before it starts.
        let is_first = kind.is_root() && !subscription.has_responded;
        let DueResources {
            mut resources,
            is_all_sendable,
        } = self.due(kind, subscription, snapshot);

        // Remove nothing while resources are held back, because they may be the replacements.
        let may_remove = is_all_sendable && self.may_remove(kind, is_first, snapshot);
        let is_obsolete =
            |name: &String| may_remove && self.is_due_for_removal(kind, name, snapshot, now);
        let removed: Vec<_> = subscription
            .held
            .keys()
            .filter(|name| is_obsolete(name))
            .cloned()
            .collect();

        // A new client waits for its first lists of listeners and clusters, so send these even if
        // they are empty. But do not send an empty list if `due` has only postponed the resources
        // until the client has the clusters that they refer to.
        let must_answer_first = is_first && is_all_sendable;
        let has_news = !resources.is_empty() || !removed.is_empty() || must_answer_first;
        // A client that has something to remove is already running, and is not waiting to start.
        let starts_client = is_first && removed.is_empty();
        if !has_news || self.must_wait_for_snapshot(kind, starts_client, snapshot) {
            return None;
        }

        if self.protocol.lists_all(kind) {
            // In the state-of-the-world protocol, the client deletes every listener or cluster that
            // a response omits. So the response must also repeat the unchanged resources that the
            // client should keep.
            let kept = subscription
                .held
                .iter()
                .filter(|(name, _)| !is_obsolete(name));
            for (name, held) in kept {
                if let Some(resource) = held.resource.as_ref().or(snapshot.of(kind).get(name)) {
                    resources.entry(name.clone()).or_insert(resource.clone());
                }
            }
        } else {
            isolate_rejected(&mut resources, subscription, &removed);
        }
        // `respond` advances `last_nonce` when it records this response.
        let nonce = (self.last_nonce + 1).to_string();
        Some(Response {
            kind,
            nonce,
            resources: resources.into_iter().collect(),
            removed,
        })
    }

    /// Returns true if a response of the type `kind` must wait, because `snapshot` lacks resources
    /// and the client would delete them or start without them. `starts_client` is true for the
    /// first list of listeners or clusters, which a new client starts with.
    fn must_wait_for_snapshot(
        &self,
        kind: ResourceType,
        starts_client: bool,
        snapshot: &Snapshot,
    ) -> bool {
        // In the state-of-the-world protocol, a response would delete the resources that a partial
        // snapshot lacks.
        let would_delete = snapshot.is_partial && self.protocol.lists_all(kind);
        // Hold back the first response while the snapshot is loading, so that the client does not
        // start with an empty configuration.
        let is_too_early = starts_client && snapshot.is_loading;
        would_delete || is_too_early
    }

    /// Returns true if the next response of this type may remove resources at all.
    /// `is_due_for_removal` then picks them. `is_first` is true for the first response of the type.
    fn may_remove(&self, kind: ResourceType, is_first: bool, snapshot: &Snapshot) -> bool {
        match kind {
            // The first response removes no clusters. A client that has reconnected may still have
            // old routes that use them, and we cannot replace those routes until the client has
            // subscribed to routes again.
            Clusters => snapshot.is_whole() && !is_first && self.has_current_routes(snapshot),
            Listeners => true,
            // The client unsubscribes from these by itself once no listener or cluster refers to
            // them.
            Secrets | Endpoints | Routes => false,
        }
    }

    /// Returns true if the resource `name` should be removed from the xDS client. A listener is due
    /// once it has been deleted from the configuration in `snapshot`. A cluster is due at the
    /// removal time that was set when the client's routes stopped using it.
    fn is_due_for_removal(
        &self,
        kind: ResourceType,
        name: &str,
        snapshot: &Snapshot,
        now: Duration,
    ) -> bool {
        match kind {
            Clusters => self.unused_clusters.get(name).is_some_and(|at| *at <= now),
            Listeners if snapshot.is_partial => is_deleted_listener(name, snapshot),
            Listeners => snapshot.is_whole() && !snapshot.of(kind).contains_key(name),
            Secrets | Endpoints | Routes => false,
        }
    }

    /// Returns the resources of one type that the client lacks, and that can be sent now.
    fn due(
        &self,
        kind: ResourceType,
        subscription: &Subscription,
        snapshot: &Snapshot,
    ) -> DueResources {
        // A resource is normally held back until the client has the clusters that it refers to. The
        // first state-of-the-world response cannot hold anything back, because a client that has
        // reconnected would delete every resource that the response omits.
        let is_first_full_list = self.protocol.lists_all(kind) && !subscription.has_responded;
        // A gRPC client, unlike Envoy, subscribes to clusters by name. Its routes cannot wait for
        // their clusters, because it requests a cluster only after it has seen the name in a route.
        let is_grpc_route = kind == Routes && !self.wants_all(Clusters);
        let mut due = Resources::new();
        let mut is_all_sendable = true;
        for (name, resource) in subscription.lacking(snapshot.of(kind)) {
            // A gRPC client normally gets new routes before it has the clusters that they name.
            // Some clients (`needs_preview`) would fail calls in that state, so they first get
            // their old routes plus dummy routes that make them load the new clusters. That is
            // possible only if this stream has already sent a version of the route table.
            let has_sent_before = subscription.last_sent(name).is_some();
            let may_skip_preview = !has_sent_before || !self.needs_preview;
            let is_sent_ahead = is_grpc_route && may_skip_preview;
            if is_first_full_list || is_sent_ahead || self.has_clusters_of(resource, snapshot) {
                // A TLS secret is sent again when Envoy should retry reading its files, but Envoy
                // ignores identical bytes. So `next_spelling` returns a repeated secret with its
                // paths written as `dir/./file`. It returns other resources unchanged.
                due.insert(name.clone(), subscription.next_spelling(name, resource));
            } else if is_grpc_route {
                // Calls would fail on routes to clusters that the gRPC client has not loaded. First
                // send a preview, whose dummy routes make it load those clusters.
                if let Some(preview) = subscription.preview(name, resource) {
                    due.insert(name.clone(), preview);
                }
            } else {
                is_all_sendable = false;
            }
        }

        self.add_stand_ins(kind, subscription, snapshot, &mut due);
        DueResources {
            resources: due,
            is_all_sendable,
        }
    }

    /// Adds stand-ins to `due` for deleted resources that the client still needs, unless it already
    /// has them. For example, Envoy accepts no cluster updates while it waits for the endpoints of
    /// a deleted cluster, so it is sent an empty list of endpoints.
    fn add_stand_ins(
        &self,
        kind: ResourceType,
        subscription: &Subscription,
        snapshot: &Snapshot,
        due: &mut Resources,
    ) {
        let deleted_names = self
            .names(kind)
            .filter(|name| snapshot.is_whole() && !snapshot.of(kind).contains_key(*name));
        for name in deleted_names {
            let held = subscription.held.get(name);
            if let Some(stand_in) = self.stand_in_for_deleted(kind, name, held, snapshot)
                && held.is_none_or(|held| held.version != stand_in.version)
            {
                due.insert(name.clone(), stand_in);
            }
        }
    }

    /// Returns the stand-in for a deleted resource to which the client still subscribes: either its
    /// last content, or an empty resource that is marked as a placeholder. Returns `None` if
    /// nothing needs to be sent.
    fn stand_in_for_deleted(
        &self,
        kind: ResourceType,
        name: &str,
        held: Option<&Held>,
        snapshot: &Snapshot,
    ) -> Option<Arc<Resource>> {
        let empty = match (kind, held) {
            // The open connections of a removed inbound listener keep using its route table, whose
            // intentions are not updated any more. Send an empty table, so that a caller that is
            // denied later cannot make requests.
            (Routes, _) if name.ends_with(INBOUND) => message!(RouteTable { name }).packed(),
            // Envoy accepts no further cluster updates while a cluster is waiting for its
            // endpoints. So repeat the endpoints that it was last sent, or send an empty list if it
            // had none.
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

    /// Returns true if the client can send traffic to every cluster that `resource` leads to.
    fn has_clusters_of(&self, resource: &Resource, snapshot: &Snapshot) -> bool {
        resource
            .clusters
            .iter()
            .all(|cluster| self.is_ready(cluster, snapshot))
    }

    /// Returns true if the client has everything that it needs to send traffic to a cluster.
    fn is_ready(&self, cluster: &str, snapshot: &Snapshot) -> bool {
        let Some(clusters) = self.subscriptions.get(&Clusters) else {
            // The client has not subscribed to clusters at all, so it will never acknowledge this
            // one. Treat the cluster as ready, or the resources that refer to it would never be
            // sent.
            return true;
        };
        let Some(resource) = snapshot.of(Clusters).get(cluster) else {
            // A cluster that the snapshot lacks may yet appear while the snapshot is loading. After
            // that, waiting would block the resources that refer to it forever, so it is enough
            // that the client has subscribed to the cluster.
            return !snapshot.is_loading && clusters.wants(cluster);
        };

        let awaits_endpoints = resource.needs_endpoints
            && !self.has_endpoints(cluster, snapshot)
            && !clusters.has_rejected(cluster);
        self.has_answered(Clusters, cluster) && !awaits_endpoints
    }

    /// Returns true if the client has accepted or rejected a cluster's list of endpoints, and not
    /// just an empty placeholder list. Routes and listeners that use the cluster normally wait for
    /// this. A rejection counts too, or a bad list would delay them forever.
    fn has_endpoints(&self, cluster: &str, snapshot: &Snapshot) -> bool {
        // If the cluster was briefly removed, the client may have been sent an empty endpoint list
        // as a placeholder. Return false while the client has only that placeholder, even if it has
        // acknowledged it. If the real list is empty too, no update will follow, so treat the
        // placeholder as the real list.
        let placeholder = self
            .held(Endpoints, cluster)
            .and_then(|held| held.resource.as_ref())
            .filter(|resource| resource.is_placeholder);
        let current_version = snapshot
            .of(Endpoints)
            .get(cluster)
            .map(|resource| &resource.version);
        let awaits_real_list =
            placeholder.is_some_and(|placeholder| current_version != Some(&placeholder.version));
        self.has_answered(Endpoints, cluster) && !awaits_real_list
    }

    /// Returns true if the client has accepted or rejected the resource with this type and name.
    fn has_answered(&self, kind: ResourceType, name: &str) -> bool {
        self.held(kind, name)
            .is_some_and(|held| held.status != Delivery::Sent)
    }

    /// Returns what the client was last sent under this type and name.
    fn held(&self, kind: ResourceType, name: &str) -> Option<&Held> {
        self.subscriptions.get(&kind)?.held.get(name)
    }

    /// Returns true if the client has accepted the snapshot's listeners and routes.
    fn has_current_routes(&self, snapshot: &Snapshot) -> bool {
        [Listeners, Routes]
            .into_iter()
            .all(|kind| match self.subscriptions.get(&kind) {
                Some(subscription) => {
                    let is_settled =
                        subscription.unanswered.is_none() && subscription.rejection.is_none();
                    is_settled && subscription.lacking(snapshot.of(kind)).next().is_none()
                }
                // A client that has not subscribed to this type may have just reconnected, and
                // still have old listeners or routes. It counts as current only if it has no reason
                // to subscribe: the snapshot has no resources of this type, or no listeners for
                // which it would request routes.
                None => snapshot.of(Listeners).is_empty() || snapshot.of(kind).is_empty(),
            })
    }
}

/// Takes the resources that the client has rejected before out of a response. If the response would
/// otherwise be empty, one of them stays.
///
/// The client accepts or rejects a response as a whole. In a response of its own, a second
/// rejection of a resource cannot affect others.
fn isolate_rejected(resources: &mut Resources, subscription: &Subscription, removed: &[String]) {
    let mut rejected = resources.remove_if(|name, _| subscription.has_rejected(name));
    if resources.is_empty()
        && removed.is_empty()
        && let Some((name, resource)) = rejected.next()
    {
        resources.insert(name, resource);
    }
}

/// Forgets which versions of these resources the client has, so that they are sent again.
fn mark_for_resending(subscription: &mut Subscription, names: &BTreeSet<String>) {
    for (name, held) in subscription.held.iter_mut() {
        if names.contains(name) {
            held.send_again();
        }
    }
}

/// Returns true if a partial snapshot shows that the listener `name` has been deleted. Such a
/// snapshot is complete only for the names that start with one of its `listener_prefixes`.
fn is_deleted_listener(name: &str, snapshot: &Snapshot) -> bool {
    let is_covered = snapshot
        .listener_prefixes
        .iter()
        .any(|prefix| name.starts_with(prefix));
    is_covered && !snapshot.of(Listeners).contains_key(name)
}

/// Estimates the memory of the names and versions that one subscription stores.
fn subscription_bytes(subscription: &Subscription) -> usize {
    /// The overhead of one string and its entry in a map.
    const ITEM_BYTES: usize = 96;
    let held_strings = subscription
        .held
        .iter()
        .flat_map(|(name, held)| [name, &held.version]);
    let strings = subscription.names.iter().chain(held_strings);
    strings.map(|text| ITEM_BYTES + text.len()).sum()
}
