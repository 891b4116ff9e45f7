//! One type of resource on a stream: the names that the client wants, and what it has of them.
//!
//! Invariant: a rejected resource holds up no other one, which may carry a deny.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_sorted::SortedMap;

use super::preview;
use crate::snapshot::{Resource, Resources};
use crate::wire::{Protocol, Request, Response};

pub(super) const WILDCARD: &str = "*";

/// The state of one type.
#[derive(Default)]
pub(super) struct Subscription {
    pub names: BTreeSet<String>,
    pub held: SortedMap<String, Held>,
    /// The nonce of the last response, until the client reacts.
    pub unanswered: Option<String>,
    pub rejection: Option<String>,
    pub has_responded: bool,
    /// What the last response removes.
    removing: Vec<String>,
    /// To be sent in place of a resource that the client has just rejected.
    pub fallback: Option<(String, Arc<Resource>)>,
}

/// A resource that the client has.
pub(super) struct Held {
    /// Empty if it must be sent again.
    pub version: String,
    /// None if it is from an earlier stream.
    pub resource: Option<Arc<Resource>>,
    pub status: Delivery,
}

impl Held {
    pub fn earlier(version: String) -> Held {
        Held {
            version,
            resource: None,
            status: Delivery::Accepted,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Sent,
    Accepted,
    Rejected,
}

impl Subscription {
    pub fn wants(&self, name: &str) -> bool {
        self.names.contains(name) || self.names.contains(WILDCARD)
    }

    pub fn change_names(&mut self, protocol: Protocol, request: &Request) {
        let Request {
            subscribe,
            unsubscribe,
            ..
        } = request;
        match protocol {
            Protocol::StateOfTheWorld if subscribe.is_empty() => {
                self.names.retain(|name| name == WILDCARD)
            }
            Protocol::StateOfTheWorld => self.names.clear(),
            // The client may have forgotten what it subscribes to again.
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

    /// Takes the client's answer to the last response. `is_whole` if that must list all resources.
    pub fn settle(&mut self, rejection: Option<&String>, is_whole: bool) {
        let sent: Vec<_> = self
            .held
            .iter_mut()
            .filter(|(_, held)| held.status == Delivery::Sent)
            .collect();
        let count = sent.len();
        let removing = std::mem::take(&mut self.removing);
        let isolates = rejection.is_some() && !is_whole && count > 0;
        for (name, held) in sent {
            held.status = rejection.map_or(Delivery::Accepted, |_| Delivery::Rejected);
            // The client may have rejected these bytes on an earlier stream, so the others decide.
            let is_unproven = held
                .resource
                .as_ref()
                .is_some_and(|sent| sent.respelled.is_some());
            if rejection.is_none() && is_unproven {
                held.version.clear();
            } else if isolates && count > 1 {
                // A rejection does not say which one was at fault, so each goes again alone.
                held.version.clear();
            } else if isolates {
                self.fallback = held
                    .resource
                    .as_ref()
                    .and_then(|resource| Some((name.clone(), resource.fallback.clone()?)));
            }
        }
        self.held.extend(
            removing
                .into_iter()
                .filter(|_| isolates)
                .map(|name| (name, Held::earlier(String::new()))),
        );
        self.rejection = rejection
            .filter(|_| count > 0)
            .cloned()
            .or(self.rejection.take());
        self.forget_old_rejection();
    }

    /// A rejection no longer matters once its resource is gone.
    pub fn forget_rejections_except(&mut self, current: &Resources) {
        self.held
            .retain(|name, held| held.status != Delivery::Rejected || current.contains_key(name));
        self.forget_old_rejection();
    }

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

    /// The resources that the client wants, and lacks in this version.
    pub fn lacking<'a>(
        &self,
        all: &'a Resources,
    ) -> impl Iterator<Item = (&'a String, &'a Arc<Resource>)> {
        all.iter()
            .filter(|(name, resource)| match self.held.get(*name) {
                Some(Held { resource: None, .. }) if resource.is_placeholder => false,
                Some(held) => held.version != resource.version,
                None => self.wants(name),
            })
    }

    /// The resource, in other bytes if the client has just been sent these.
    pub fn next_spelling(&self, name: &str, resource: &Arc<Resource>) -> Arc<Resource> {
        let last = self.held.get(name).and_then(|held| held.resource.as_ref());
        let is_repeated = last.is_some_and(|last| last.body == resource.body);
        resource
            .respelled
            .as_ref()
            .filter(|_| is_repeated)
            .unwrap_or(resource)
            .clone()
    }

    /// What prepares the client for new routes, unless it has that already.
    pub fn preview(&self, name: &str, new: &Resource) -> Option<Arc<Resource>> {
        let current = self.held.get(name)?.resource.as_ref()?;
        preview::with_clusters(current, &new.clusters)
            .filter(|preview| preview.version != current.version)
            .map(Arc::new)
    }

    /// Returns the names of the resources that the response changes.
    pub fn record(&mut self, response: &Response) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        for (name, resource) in &response.resources {
            let version = resource.version.clone();
            let held = Held {
                version,
                resource: Some(resource.clone()),
                status: Delivery::Sent,
            };
            if self
                .held
                .insert(name.clone(), held)
                .is_none_or(|old| old.version != resource.version)
            {
                changed.insert(name.clone());
            }
        }
        response
            .removed
            .iter()
            .for_each(|name| drop(self.held.remove(name)));
        self.removing.clone_from(&response.removed);
        self.unanswered = Some(response.nonce.clone());
        self.has_responded = true;
        changed
    }
}
