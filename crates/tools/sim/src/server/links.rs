//! The state of the network: which links are cut, and how late messages are.

use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};

use crate::rng::{Rng, Stream};
use crate::server::setup::{Machine, Setup};

/// The network.
#[derive(Debug)]
pub struct Network {
    pub rng: Rng,
    /// The mean delay of a message.
    pub delay: Duration,
    pub usual_delay: Duration,
    pub lost_per_mille: u32,
    pub repeated_per_mille: u32,
    /// The pairs of sender and receiver whose messages are lost.
    pub cut: SortedSet<(usize, usize)>,
    /// The bytes of the messages that have not arrived, by sender and receiver.
    pub on_way_bytes: SortedMap<(usize, usize), usize>,
    /// The current fault, if it has had no effect yet.
    pub unseen: Option<&'static str>,
    /// The number of the current fault.
    pub fault: u64,
    /// True if the next leader is isolated directly after its election.
    pub isolates_next_leader: bool,
}

impl Network {
    pub fn new(setup: &Setup) -> Network {
        let rng = Rng::new(setup.seed, Stream::Network);
        Network {
            rng,
            delay: setup.network_delay,
            usual_delay: setup.network_delay,
            lost_per_mille: 0,
            repeated_per_mille: 0,
            cut: SortedSet::new(),
            on_way_bytes: SortedMap::new(),
            unseen: None,
            fault: 0,
            isolates_next_leader: false,
        }
    }

    /// The mean delay of a message.
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// The delay of one message.
    pub fn message_delay(&mut self) -> Duration {
        let is_bad = self.delay > self.usual_delay;
        let delay = self.rng.around(self.delay);
        if is_bad && self.rng.chance(VERY_LATE_PER_MILLE) {
            return self.rng.between(Duration::ZERO, VERY_LATE_MAX);
        }
        delay
    }

    /// The delay of a message on a stream. It arrives, however often the network loses it.
    pub fn stream_delay(&mut self) -> Duration {
        let losses = (0..)
            .take_while(|_| self.rng.chance(self.lost_per_mille))
            .count();
        self.message_delay() + RESEND_AFTER * u32::try_from(losses).unwrap_or(0)
    }

    /// True if messages arrive in both directions.
    pub fn connects(&self, one: usize, other: usize) -> bool {
        !self.cut.contains(&(one, other)) && !self.cut.contains(&(other, one))
    }

    /// Ends the current fault.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.unseen = None;
        self.delay = self.usual_delay;
        self.lost_per_mille = 0;
        self.repeated_per_mille = 0;
    }

    /// Loses the messages between these senders and receivers, in addition to others.
    pub fn cut(&mut self, pairs: impl IntoIterator<Item = (Machine, Machine)>) {
        self.cut.extend(pairs);
    }

    pub fn cut_both_ways(&mut self, one: usize, other: usize) {
        self.cut.extend([(one, other), (other, one)]);
    }
}

/// The rate and delay of messages that are very late.
const VERY_LATE_PER_MILLE: u32 = 20;

const VERY_LATE_MAX: Duration = Duration::from_secs(3);

/// After a loss, a stream sends a message again after this time.
const RESEND_AFTER: Duration = Duration::from_millis(200);
