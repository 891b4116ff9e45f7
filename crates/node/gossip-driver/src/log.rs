//! Writes the log lines about the gossip pool, and limits how often each warning is repeated.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use tracing::{debug, info, warn};
use tribune_base::warning_pace::WarningPace;
use tribune_gossip::{Member, MemberEvent, MemberStatus, Notice};

/// The minimum time between two warnings of the same kind that other agents cause, since they can
/// cause any number of them. Repetitions within this time are logged at DEBUG.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Logs gossip events, and remembers when each kind of warning was last written.
pub struct Log {
    name_conflicts: WarningPace,
    accusations: WarningPace,
    refusals: WarningPace,
    /// The addresses outside the allowed networks for which a warning has already been logged.
    not_allowed: HashSet<IpAddr>,
}

/// Gossip from an address outside `serf_lan_allowed_cidrs` or `serf_wan_allowed_cidrs` is ignored,
/// with one warning per address. After this many addresses, further ones are logged only at DEBUG,
/// so that they cannot flood the log.
pub const NOT_ALLOWED_MAX: usize = 64;

impl Default for Log {
    fn default() -> Log {
        Log {
            name_conflicts: WarningPace::new(REPEAT_INTERVAL),
            accusations: WarningPace::new(REPEAT_INTERVAL),
            refusals: WarningPace::new(REPEAT_INTERVAL),
            not_allowed: HashSet::new(),
        }
    }
}

impl Log {
    pub fn member(&self, event: MemberEvent, member: &Member) {
        let node = &*member.name;
        let address = member.address;
        match event {
            MemberEvent::Joined => info!(node, %address, "node joined the gossip pool"),
            MemberEvent::Failed => {
                warn!(node, %address, "node failed: it no longer answers");
            }
            MemberEvent::Left => info!(node, %address, "node left the gossip pool"),
            MemberEvent::Reaped => info!(node, %address, "node removed from the list of members"),
            MemberEvent::Updated if member.status == MemberStatus::Leaving => {
                debug!(node, %address, "node is leaving the gossip pool");
            }
            MemberEvent::Updated => debug!(node, %address, "node has new tags or a new address"),
        }
    }

    pub fn notice(&mut self, notice: &Notice) {
        match notice {
            Notice::NameConflict {
                name,
                address,
                other,
            } => {
                if may_warn(&self.name_conflicts, notice) {
                    warn!(
                        node = &**name, %address, %other,
                        "two agents have the same node name: the other one is ignored until the \
                         first one fails or leaves. If both are meant to run, rename one"
                    );
                }
            }
            Notice::Accused { by } => {
                if may_warn(&self.accusations, notice) {
                    warn!(
                        node = &**by,
                        "another agent got no answer from this one: the machine or its network is \
                         overloaded"
                    );
                }
            }
            Notice::Refused { from, error } => {
                if may_warn(&self.refusals, notice) {
                    warn!(%from, %error, "ignored a gossip message");
                }
            }
            // This warning needs no rate limit, because other agents cannot trigger it by sending
            // messages.
            Notice::Paused(time) => warn!(
                ?time,
                "gossip did not run for some time: the machine is overloaded or was suspended"
            ),
            Notice::NotAllowed { address, setting } => self.not_allowed(*address, setting),
        }
    }

    /// Warns about an address outside the allowed networks. Each address gets only one warning,
    /// because the agent behind it keeps trying.
    fn not_allowed(&mut self, address: IpAddr, setting: &str) {
        if self.not_allowed.len() >= NOT_ALLOWED_MAX || self.not_allowed.contains(&address) {
            return debug!(%address, "ignored gossip from an address that is not allowed");
        }
        self.not_allowed.insert(address);
        warn!(
            %address,
            "ignored an agent: its address is not in {setting}. If it belongs to this cluster, add \
             its network there on each agent, and restart them"
        );
    }
}

/// Returns true if another warning of this kind is due. Otherwise, logs the notice at DEBUG.
fn may_warn(pace: &WarningPace, notice: &Notice) -> bool {
    let is_due = pace.claim();
    if !is_due {
        debug!(?notice, "suppressed a repeated warning");
    }
    is_due
}
