//! One resource type on an xDS stream: the names that the client wants, and the versions that it
//! has. `Session` sends what is `lacking`, calls `record`, and passes the client's answer to
//! `settle`.
//!
//! The client accepts or rejects each response as a whole. A rejection marks its resources as
//! `Rejected` and forgets their versions, so that they are lacking again. `isolate_rejected` then
//! gives each one a response of its own, to find the faulty one.
//!
//! Invariant: a rejected resource never holds up another one, which might deny access.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_sorted::SortedMap;

use super::preview;
use crate::snapshot::{Resource, Resources};
use crate::wire::{Protocol, Request, Response};

pub(super) const WILDCARD: &str = "*";

/// The state of an xDS client's subscription to one resource type: the names that the client has
/// asked for, and the resources that it already has.
#[derive(Default)]
pub(super) struct Subscription {
    /// The names that the client has asked for. `*` stands for all resources.
    pub names: BTreeSet<String>,
    /// The resources that the client has or was sent, by name.
    pub held: SortedMap<String, Held>,
    /// The nonce of the last response, while the client has neither accepted (ACK) nor rejected
    /// (NACK) that response. `Session::receive` clears it.
    pub unanswered: Option<String>,
    /// The error message from the client's last rejection (NACK). It is cleared once no resource of
    /// this type is rejected or waiting for an ACK.
    pub rejection: Option<String>,
    /// True once this server has sent the client a response of this type.
    pub has_responded: bool,
    /// The names of the resources that the last response removes.
    removing: Vec<String>,
    /// A simpler replacement for a resource that the client has just rejected, together with the
    /// resource's name. `Session::fallback` takes the replacement out and sends it next.
    ///
    /// For example, Envoy may reject a route table because an intention in it has a regular
    /// expression that Envoy cannot handle. In the replacement table, every intention that uses a
    /// regular expression denies all calls.
    pub fallback: Option<(String, Arc<Resource>)>,
}

/// A resource that the client has. The three fields are independent: `version` decides whether the
/// resource is sent again, `resource` is the content that was last sent, and `status` is the
/// client's answer to that content.
pub(super) struct Held {
    /// The version that was sent to the client, or an empty string if the resource must be sent
    /// again.
    pub version: String,
    /// The resource that was sent to the client, or `None` if this server does not know the content
    /// that the client has. That happens if the client got the resource before it reconnected. It
    /// also happens if the client has rejected a response that removes the resource.
    pub resource: Option<Arc<Resource>>,
    pub status: Delivery,
}

impl Held {
    /// Describes a resource that the client has, but whose content this stream does not know.
    /// Usually the client received it on an earlier stream, before it reconnected.
    pub fn earlier(version: String) -> Held {
        Held {
            version,
            resource: None,
            status: Delivery::Accepted,
        }
    }

    /// Forgets the client's version of the resource, so that the resource is sent again: an empty
    /// version equals no real one.
    pub fn send_again(&mut self) {
        self.version.clear();
    }

    /// Returns true for a TLS secret that must be sent once more, with its file paths written as
    /// `dir/./file` instead of `dir/file`.
    ///
    /// An ACK does not prove that Envoy has read a secret's files: Envoy skips them if it has
    /// rejected the same bytes before, perhaps on an earlier stream. The changed paths make Envoy
    /// read the files. Once the secret has been sent with those paths, this returns false.
    fn needs_second_spelling(&self) -> bool {
        self.resource
            .as_ref()
            .is_some_and(|sent| sent.respelled.is_some())
    }
}

/// How the client has answered the last response that contained a resource.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Sent,
    /// The client has accepted the resource, or had it already (`Held::earlier`).
    Accepted,
    Rejected,
}

impl Subscription {
    pub fn wants(&self, name: &str) -> bool {
        self.names.contains(name) || self.names.contains(WILDCARD)
    }

    /// Applies the subscriptions and unsubscriptions of a request. A state-of-the-world request
    /// lists all wanted names, and a delta request lists only the changes.
    pub fn change_names(&mut self, protocol: Protocol, request: &Request) {
        let Request {
            subscribe,
            unsubscribe,
            ..
        } = request;
        match protocol {
            // An empty list of names means all resources if the client's first request was empty
            // too, so the wildcard stays. Otherwise it unsubscribes from all names.
            Protocol::StateOfTheWorld if subscribe.is_empty() => {
                self.names.retain(|name| name == WILDCARD)
            }
            Protocol::StateOfTheWorld => self.names.clear(),
            // A client that subscribes to a name again may have forgotten the resource. So drop
            // each mentioned name with its resource. The subscribed names are added back below, and
            // their resources are then sent again.
            Protocol::Delta => {
                for name in subscribe.iter().chain(unsubscribe) {
                    self.names.remove(name);
                    self.held.remove(name);
                }
            }
        }
        self.names.extend(subscribe.iter().cloned());
        if !self.names.contains(WILDCARD) {
            self.held.retain(|name, _| self.names.contains(name));
        }
        self.forget_old_rejection();
    }

    /// Records that the client has accepted the last response, or has rejected it with the error
    /// message `rejection`. `lists_all` is true if each response must list all resources.
    pub fn settle(&mut self, rejection: Option<&String>, lists_all: bool) {
        let removed_names = std::mem::take(&mut self.removing);
        match rejection {
            None => self.note_acceptance(),
            Some(reason) => self.note_rejection(reason, removed_names, lists_all),
        }
        self.forget_old_rejection();
    }

    /// Marks the resources of the last response as accepted.
    fn note_acceptance(&mut self) {
        for held in self.held.values_mut() {
            if held.status != Delivery::Sent {
                continue;
            }
            held.status = Delivery::Accepted;
            if held.needs_second_spelling() {
                held.send_again();
            }
        }
    }

    /// Marks the resources of the last response as rejected by the client, and schedules a retry.
    /// `removed_names` are the resources that the response was meant to remove.
    ///
    /// A retry sends single resources, so there is none if each response must list all
    /// (`lists_all`).
    fn note_rejection(&mut self, reason: &str, removed_names: Vec<String>, lists_all: bool) {
        let is_sent = |held: &&Held| held.status == Delivery::Sent;
        let sent_count = self.held.values().filter(is_sent).count();
        if sent_count == 0 {
            // The rejected response held no resources to mark as rejected, for example because it
            // only removed some. Treat its removals as done, or they would be sent and rejected
            // again and again.
            return;
        }
        self.rejection = Some(reason.to_owned());

        if !lists_all {
            self.schedule_retry(sent_count);
            self.undo_removals(removed_names);
        }
        for held in self.held.values_mut() {
            if held.status == Delivery::Sent {
                held.status = Delivery::Rejected;
            }
        }
    }

    /// Decides what to send after the client has rejected a response with `sent_count` resources.
    fn schedule_retry(&mut self, sent_count: usize) {
        let sent = self
            .held
            .iter_mut()
            .filter(|(_, held)| held.status == Delivery::Sent);
        for (name, held) in sent {
            if sent_count > 1 {
                // The client does not say which of the resources was at fault. Send each one again
                // in a response of its own, so that the client can accept the valid ones.
                held.send_again();
            } else {
                // The client has rejected a response with just one resource, so that resource is
                // the cause. Send its `fallback` next, if it has one: a version without the parts
                // that the client might reject.
                let simpler = held
                    .resource
                    .as_ref()
                    .and_then(|sent| sent.fallback.clone());
                self.fallback = simpler.map(|simpler| (name.clone(), simpler));
            }
        }
    }

    /// Records that the client still has the resources that a rejected response was meant to
    /// remove. They count as accepted, because the client had them before that response.
    fn undo_removals(&mut self, removed_names: Vec<String>) {
        for name in removed_names {
            let unknown_version = String::new();
            self.held.insert(name, Held::earlier(unknown_version));
        }
    }

    /// Forgets the resources that the client has rejected and that are absent from `current`. A
    /// rejection does not matter once its resource has been deleted.
    pub fn forget_rejections_except(&mut self, current: &Resources) {
        self.held
            .retain(|name, held| held.status != Delivery::Rejected || current.contains_key(name));
        self.forget_old_rejection();
    }

    /// Clears the error message of the last rejection once the client has accepted all resources.
    fn forget_old_rejection(&mut self) {
        if self
            .held
            .values()
            .all(|held| held.status == Delivery::Accepted)
        {
            self.rejection = None;
        }
    }

    pub fn has_rejected(&self, name: &str) -> bool {
        self.held
            .get(name)
            .is_some_and(|held| held.status == Delivery::Rejected)
    }

    /// Returns the resources that the client wants, and does not have in their current version.
    pub fn lacking<'a>(
        &self,
        current: &'a Resources,
    ) -> impl Iterator<Item = (&'a String, &'a Arc<Resource>)> {
        current
            .iter()
            .filter(|(name, resource)| match self.held.get(*name) {
                // The client still has this resource from before it reconnected. Do not overwrite
                // it with a placeholder, which only stands in for data that the agent has not
                // loaded yet.
                Some(Held { resource: None, .. }) if resource.is_placeholder => false,
                Some(held) => held.version != resource.version,
                None => self.wants(name),
            })
    }

    /// Returns the content that this stream has last sent under `name`, if it is known.
    pub fn last_sent(&self, name: &str) -> Option<&Arc<Resource>> {
        self.held.get(name)?.resource.as_ref()
    }

    /// Returns the form of `resource` to send next, which is normally `resource` itself.
    ///
    /// A TLS secret is sent again when Envoy should retry reading its files, for example because
    /// one was missing. But Envoy skips the reading if it gets identical bytes twice. So a repeated
    /// secret is sent in its second form, `respelled`, in which the paths are written as
    /// `dir/./file`.
    pub fn next_spelling(&self, name: &str, resource: &Arc<Resource>) -> Arc<Resource> {
        let last = self.last_sent(name);
        let is_repeated = last.is_some_and(|last| last.body == resource.body);
        match &resource.respelled {
            Some(respelled) if is_repeated => respelled.clone(),
            _ => resource.clone(),
        }
    }

    /// Returns a route table to send ahead of the table `new`, because grpc-go fails calls if it
    /// gets routes before it has loaded their clusters. It is the client's current table, with
    /// dummy routes that make the client load the clusters of `new`. Returns `None` if the client
    /// already has these dummy routes.
    pub fn preview(&self, name: &str, new: &Resource) -> Option<Arc<Resource>> {
        let current = self.last_sent(name)?;
        preview::with_clusters(current, &new.clusters)
            .filter(|preview| preview.version != current.version)
            .map(Arc::new)
    }

    /// Records that a response is being sent. Returns the names of the resources that it changes.
    pub fn record(&mut self, response: &Response) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        for (name, resource) in &response.resources {
            let version = resource.version.clone();
            let held = Held {
                version,
                resource: Some(resource.clone()),
                status: Delivery::Sent,
            };
            let old = self.held.insert(name.clone(), held);
            if old.is_none_or(|old| old.version != resource.version) {
                changed.insert(name.clone());
            }
        }
        for name in &response.removed {
            self.held.remove(name);
        }
        self.removing.clone_from(&response.removed);
        self.unanswered = Some(response.nonce.clone());
        self.has_responded = true;
        changed
    }
}
