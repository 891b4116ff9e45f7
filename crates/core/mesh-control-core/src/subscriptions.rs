//! The topics that an updater follows in the cluster, and the newest reading of each.
//!
//! Subscriptions are managed by mark and sweep. While an updater computes its plan, it calls `want`
//! for every topic that it needs, which starts the missing subscriptions. Afterwards, `sweep` stops
//! the subscriptions that were not wanted.

use std::sync::Arc;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::plan::Source;
use tribune_mesh_model::stream::{Certificate, Instances};
use tribune_mesh_model::{EntryRow, ProxyKind};
use tribune_sorted::SortedMap;
use tribune_state::Permissions;
use tribune_state::config_entry::EntryQuery;

use crate::{Effect, FailoverRank};

/// The memory of a subscription without its reading: a task, and a blocking query.
const SUBSCRIPTION_BYTES: usize = 6 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    pub reader: Reader,
    pub topic: Topic,
}

/// Whose ACL token a subscription reads with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    Proxy,
    /// The agent's own token, which stands in when a proxy's token has lost its permission.
    Agent,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Permissions,
    Entries(EntryQuery),
    /// The services that `*` stands for in the configuration entry of this kind of gateway.
    Wildcard(ProxyKind),
    /// Whether a call that matches no intention is allowed.
    DefaultPolicy,
    TrustDomain,
    Certificate {
        service: String,
        host_names: Vec<String>,
    },
    Instances(Source),
}

/// The answer for the [`Topic`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum Reading {
    Permissions(Permissions),
    Entries(Vec<Arc<EntryRow>>),
    Wildcard(Vec<String>),
    DefaultPolicy {
        allows: bool,
    },
    TrustDomain(String),
    Certificate {
        certificate: Certificate,
        end_s: u64,
    },
    Instances {
        instances: Instances,
        /// True if instances exist, but the token may not read any of them.
        is_hidden: bool,
        rank: FailoverRank,
        /// False if the instances' datacenter has no leader, so that it cannot record new failures.
        has_leader: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadError {
    /// True if the read failed because its token was denied.
    pub is_denial: bool,
    pub text: String,
}

/// Identifies one run of a subscription. A restarted subscription gets a new id, so that a late
/// reading from the earlier run is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriptionId(u64);

#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    slots: SortedMap<Subscription, Slot>,
    last_id: u64,
    effects: Vec<Effect>,
}

#[derive(Debug)]
pub(crate) struct Slot {
    id: SubscriptionId,
    /// The last successful reading, which stays in place when a later read fails.
    pub reading: Option<Reading>,
    pub error: Option<ReadError>,
    /// The estimated memory of the reading, including the copies on their way to the client.
    reading_bytes: usize,
    is_wanted: bool,
}

impl Subscriptions {
    /// Marks a topic as needed until the next sweep, and subscribes to it if it is new.
    pub fn want(&mut self, reader: Reader, topic: Topic) -> &Slot {
        let subscription = Subscription { reader, topic };
        let slot = self
            .slots
            .entry(subscription)
            .or_insert_with_key(|subscription| {
                self.last_id += 1;
                let id = SubscriptionId(self.last_id);
                self.effects
                    .push(Effect::Subscribe(id, subscription.clone()));
                Slot {
                    id,
                    reading: None,
                    error: None,
                    reading_bytes: 0,
                    is_wanted: true,
                }
            });
        slot.is_wanted = true;
        slot
    }

    /// Stops the subscriptions that nobody has wanted since the last sweep. Returns the effects
    /// that start the new subscriptions and stop the old ones.
    pub fn sweep(&mut self) -> Vec<Effect> {
        self.slots.retain(|_, slot| {
            if !slot.is_wanted {
                self.effects.push(Effect::Unsubscribe(slot.id));
            }
            std::mem::take(&mut slot.is_wanted)
        });
        std::mem::take(&mut self.effects)
    }

    /// Returns the topic and the slot of a subscription, or `None` if it has been stopped.
    pub fn find(&mut self, id: SubscriptionId) -> Option<(&Topic, &mut Slot)> {
        let mut slots = self.slots.iter_mut();
        slots
            .find(|(_, slot)| slot.id == id)
            .map(|(subscription, slot)| (&subscription.topic, slot))
    }

    /// Estimates the memory of all subscriptions and their readings.
    pub fn bytes(&self) -> usize {
        self.slots
            .values()
            .map(|slot| SUBSCRIPTION_BYTES + slot.reading_bytes)
            .sum()
    }

    /// Returns the first failed read that may leave the plan out of date.
    pub fn plan_error(&self) -> Option<&ReadError> {
        for (Subscription { reader, topic }, slot) in self.slots.iter() {
            let Some(error) = &slot.error else { continue };
            // If the proxy's token itself is denied, the plan still stays current, because the
            // agent then reads with its own token.
            let is_revocation =
                error.is_denial && *reader == Reader::Proxy && *topic == Topic::Permissions;
            if !topic.is_forwarded() && !is_revocation {
                return Some(error);
            }
        }
        None
    }
}

impl Slot {
    pub fn store(&mut self, reading: Reading) {
        self.reading_bytes = match &reading {
            // On a client agent, each updater has its own copy of the rows.
            Reading::Entries(rows) => rows
                .iter()
                .map(|row| size_of::<EntryRow>() + row.bytes())
                .sum(),
            Reading::Wildcard(names) => 4 * names.heap_bytes(),
            Reading::Certificate { certificate, .. } => {
                4 * (certificate.chain.len() + certificate.roots.len())
            }
            Reading::Instances { instances, .. } => 4 * instances.rows.len(),
            Reading::Permissions(_) | Reading::DefaultPolicy { .. } | Reading::TrustDomain(_) => 0,
        };
        self.reading = Some(reading);
    }
}

impl Topic {
    /// Returns true if the topic's readings go straight to the proxy, instead of into its plan.
    pub(crate) fn is_forwarded(&self) -> bool {
        matches!(self, Topic::Certificate { .. } | Topic::Instances(_))
    }

    /// Returns the words that describe the topic in an error message.
    pub(crate) fn description(&self) -> String {
        match self {
            Topic::Certificate { service, .. } => format!("a certificate for {service:?}"),
            Topic::Instances(Source {
                name, datacenter, ..
            }) => {
                format!("the instances of {name:?} in {datacenter}")
            }
            _ => "the configuration".to_owned(),
        }
    }
}
