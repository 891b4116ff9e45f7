//! What a feed follows in the cluster, and the newest reading of each.
//!
//! A pass over the table asks for all that it needs. That starts what is missing, and at its end
//! stops what it has not asked for.

use std::sync::Arc;

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::plan::Source;
use tribune_mesh_model::stream::{Certificate, Instances};
use tribune_mesh_model::{EntryRow, ProxyKind};
use tribune_sorted::SortedMap;
use tribune_state::Rights;
use tribune_state::config_entry::EntryQuery;

use crate::{Effect, FailoverRank};

/// The memory of a subscription without its reading: a task, and a blocking query.
const SUBSCRIPTION_BYTES: usize = 6 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    pub reader: Reader,
    pub topic: Topic,
}

/// Whose token a read has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    Proxy,
    /// It stands in for a proxy whose token has lost its permission.
    Agent,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Rights,
    Entries(EntryQuery),
    /// The services that the wildcard of such a gateway stands for.
    Wildcard(ProxyKind),
    /// What holds for a call without an intention.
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
    Rights(Rights),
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
        /// True if there are some, and the token may read none.
        is_hidden: bool,
        rank: FailoverRank,
        /// False if their datacenter has no leader, so that no failure of an instance is recorded.
        has_leader: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadError {
    /// True if the token is the cause.
    pub is_denial: bool,
    pub text: String,
}

/// A subscription that starts again has another one, so a late reading of the first is ignored.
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
    /// An error leaves the last one in place.
    pub reading: Option<Reading>,
    pub error: Option<ReadError>,
    /// About as much memory as the reading takes, with the copies on their way to the client.
    reading_bytes: usize,
    is_wanted: bool,
}

impl Subscriptions {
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

    /// Ends a pass, and returns what it starts and stops.
    pub fn sweep(&mut self) -> Vec<Effect> {
        self.slots.retain(|_, slot| {
            if !slot.is_wanted {
                self.effects.push(Effect::Unsubscribe(slot.id));
            }
            std::mem::take(&mut slot.is_wanted)
        });
        std::mem::take(&mut self.effects)
    }

    /// None if it has stopped.
    pub fn find(&mut self, id: SubscriptionId) -> Option<(&Topic, &mut Slot)> {
        let mut slots = self.slots.iter_mut();
        slots
            .find(|(_, slot)| slot.id == id)
            .map(|(subscription, slot)| (&subscription.topic, slot))
    }

    /// About as much memory as they take.
    pub fn bytes(&self) -> usize {
        self.slots
            .values()
            .map(|slot| SUBSCRIPTION_BYTES + slot.reading_bytes)
            .sum()
    }

    /// Why the plan may be old.
    pub fn plan_error(&self) -> Option<&ReadError> {
        let mut errors = self.slots.iter().filter_map(|(subscription, slot)| {
            let Subscription { reader, topic } = subscription;
            // That is a revocation, and the agent's token then reads for the proxy.
            let is_own_denial = |error: &&ReadError| {
                error.is_denial && (*reader, topic) == (Reader::Proxy, &Topic::Rights)
            };
            slot.error
                .as_ref()
                .filter(|error| !topic.is_part() && !is_own_denial(error))
        });
        errors.next()
    }
}

impl Slot {
    pub fn store(&mut self, reading: Reading) {
        self.reading_bytes = match &reading {
            // On a client agent, each feed has its own copy of the rows.
            Reading::Entries(rows) => rows
                .iter()
                .map(|row| size_of::<EntryRow>() + row.bytes())
                .sum(),
            Reading::Wildcard(names) => 4 * names.heap_bytes(),
            Reading::Certificate { certificate, .. } => {
                4 * (certificate.chain.len() + certificate.roots.len())
            }
            Reading::Instances { instances, .. } => 4 * instances.rows.len(),
            Reading::Rights(_) | Reading::DefaultPolicy { .. } | Reading::TrustDomain(_) => 0,
        };
        self.reading = Some(reading);
    }
}

impl Topic {
    /// True if it follows from a plan, and its readings go straight to the proxy.
    pub(crate) fn is_part(&self) -> bool {
        matches!(self, Topic::Certificate { .. } | Topic::Instances(_))
    }

    /// What an error calls it.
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
