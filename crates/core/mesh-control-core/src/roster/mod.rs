//! The roster: an agent's list of the mesh proxies that are connected to it, or were recently. It
//! decides which may connect, and knows which ports they hold and which configuration each runs.
//!
//! The agent sends each proxy numbered configurations, also called *plans*, and the proxy confirms
//! each by its number. Times that end in `_s` are seconds on the monotonic clock, except for the
//! expiry of a certificate. An ACL token appears only as its 32-byte digest.
//!
//! Invariant: only a proxy that is running already can connect without a registration or without a
//! valid token. With a token that has lost its permission, it must have had a certificate for it.

use std::collections::{BTreeMap, BTreeSet};

use tribune_mesh_model::Registration;
use tribune_mesh_model::outcomes::{Cause, Failure};
use tribune_mesh_model::stream::{ALIVE_INTERVAL_S, NOTE_HANGS, ProxyState, UnreadableInstances};
use tribune_ordering::{CollectOrdered as _, Order as _};
use tribune_sorted::SortedMap;
use tribune_state::Permissions;
use tribune_state::acl::{Denial, Resource};

use crate::calendar::Calendar;
use crate::connection_index::{ConnectionIndex, IndexKeys};
use crate::record::{ProxyRecord, UsedToken};
use crate::{ReadError, UpdaterStatus};

/// The first character of the id that the agent makes up for a proxy that is configured by its
/// command line instead of a service registration. It keeps these ids apart from those of
/// registered proxies.
pub const DESCRIBED_ID_START: char = '\0';

/// The maximum number of proxies that an agent remembers, which is more than one machine runs.
/// Beyond it, the proxies that have been disconnected longest are forgotten.
const MEMBERS_MAX: usize = 8192;
/// A proxy that has lost its stream is expected to reconnect within this time.
const RETURN_S_MAX: u64 = 10;
/// After the agent has restarted, the proxies that it served before are expected to reconnect
/// within this time.
const RETURN_AFTER_START_S_MAX: u64 = 60;
/// A proxy that has not acknowledged a new configuration within this time is reported as outdated.
const CONFIRMATION_S_MAX: u64 = 5;
/// A proxy counts as hung once it has missed three heartbeats.
const SILENCE_S_MAX: u64 = 3 * ALIVE_INTERVAL_S + 1;
/// How long the agent remembers that it refused a proxy's connection because of its token. A proxy
/// that is still running tries again within this time, which renews the record.
const REFUSAL_S_MAX: u64 = 60;
/// The fault that a proxy reports is cut to this length, which is enough for a path and an error.
const FAULT_CHARS_MAX: usize = 512;
/// A proxy that stays disconnected this long is assumed to have exited, and the agent forgets it. A
/// proxy that is still registered and has a valid certificate is remembered for longer.
const ABSENCE_S_MAX: u64 = 600;

#[derive(Debug, Default)]
pub struct Roster {
    /// The known proxies, by id.
    members: SortedMap<String, Member>,
    /// The last refusal of each registered proxy whose token was refused.
    refusals: BTreeMap<String, RefusedToken>,
    /// The number in the newest `ConnectionId`.
    last_connection: u64,
    /// Converts times on the monotonic clock to dates.
    calendar: Calendar,
    /// Finds the proxy connections in `members` by the version that a proxy acknowledges, or by the
    /// deadline for that acknowledgment. It must be updated whenever one of those connections
    /// changes.
    pub(crate) index: ConnectionIndex,
}

#[derive(Debug)]
struct RefusedToken {
    at_s: u64,
    service: String,
    error: ReadError,
}

/// Why a proxy does not work as it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyFailure {
    /// The service that the proxy serves.
    pub service: String,
    pub is_connected: bool,
    pub failure: Failure,
}

/// One proxy that the agent knows.
#[derive(Debug)]
struct Member {
    /// What the agent saves on disk about this proxy: its registration and the digests of the ACL
    /// tokens that it has used. With these, the agent can recognize the proxy after a restart, even
    /// if the proxy has been deregistered or its token revoked.
    record: ProxyRecord,
    connections: SortedMap<ConnectionId, Connection>,
    /// When this proxy last disconnected from the agent. If it has not done so since the agent
    /// started, this is when the agent loaded or created its record.
    disconnected_at_s: u64,
    /// Until this time, a disconnected proxy is expected to reconnect, so the agent reserves its
    /// port and does not forget it.
    expected_until_s: u64,
    /// True if the proxy may have lacked the latest configuration when it disconnected. The agent
    /// then shows the proxy as outdated at once, without the usual grace period for reconnecting.
    was_outdated: bool,
    /// For each ACL token's digest, when the proxy's last connection with that token ended. The
    /// agent uses this to decide when to forget the token. Until then, a running proxy may
    /// reconnect with the token even if it is revoked, so that the proxy still learns of changed
    /// intentions.
    token_disconnected_at_s: SortedMap<[u8; 32], u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(u64);

impl ConnectionId {
    pub(crate) const MIN: ConnectionId = ConnectionId(u64::MIN);
}

#[derive(Debug)]
struct Connection {
    /// The digest of the ACL token with which this connection was opened.
    token: [u8; 32],
    /// False if the proxy runs a version of Tribune that does not acknowledge the configurations
    /// that it receives.
    confirms_plans: bool,
    status: UpdaterStatus,
    /// When the agent sent the oldest configuration that the proxy has not acknowledged yet.
    unconfirmed_since_s: Option<u64>,
    /// The error that the proxy reported with its last acknowledgment, if it could not apply part
    /// of its configuration.
    apply_error: Option<String>,
    /// The fault that the proxy has last reported about itself. Unlike `apply_error`, it has a
    /// cause, but older proxies do not send it.
    reported_fault: Option<Failure>,
    /// The time of the proxy's last heartbeat. Some proxies send no heartbeats: Envoy, older
    /// versions of Tribune's proxy, and sidecars that run inside the agent's own process.
    alive_at_s: Option<u64>,
    /// The version of the last configuration that the proxy has acknowledged. Its heartbeats carry
    /// this version until it has applied the next configuration.
    confirmed_version: Option<u64>,
}

/// A proxy that is connecting to the agent in order to receive its configuration.
#[derive(Debug)]
pub struct ConnectingProxy {
    pub id: String,
    /// The proxy's service registration, or `None` if no service with the proxy's `id` is
    /// registered on this agent.
    pub registration: Option<Registration>,
    pub permissions: Result<Permissions, Denial>,
    pub token: [u8; 32],
    /// True if the proxy is already running and is only reconnecting. False if it has just started.
    pub is_running: bool,
    /// True if the proxy acknowledges the configurations that it receives.
    pub confirms_plans: bool,
}

/// The result of accepting a proxy's connection.
#[derive(Debug)]
pub struct Admission {
    pub connection: ConnectionId,
    pub registration: Registration,
    /// The initial status for the `ProxyUpdater` that will send this proxy its configuration.
    pub status: UpdaterStatus,
}

/// What changed in the agent's list of proxies when `Roster::update` recorded a proxy's new status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RosterChange {
    Nothing,
    /// The only change is that the proxy was sent a new configuration (a `Plan`). This does not
    /// affect the health that the agent reports for the proxy, unless the proxy later fails to
    /// acknowledge the configuration in time.
    Plan,
    /// The proxy's registration or status has changed, for example because it has received a
    /// certificate or its token was revoked. The change may affect what the agent saves on disk
    /// about its proxies, which ports they occupy, or which problems are reported for them.
    Facts,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("{}", tribune_api::messages::unknown_local_service(.0))]
    Unknown(String),
    #[error("{0}")]
    Denied(Denial),
}

impl Roster {
    /// Rebuilds the list of known proxies when the agent starts, from the records that it saved
    /// earlier.
    pub fn restore(records: Vec<ProxyRecord>, now_s: u64) -> Roster {
        let member = |record: ProxyRecord| {
            let member = Member::new(record, now_s, now_s + RETURN_AFTER_START_S_MAX);
            (member.record.registration.id.clone(), member)
        };
        Roster {
            members: records.into_iter().map(member).collect(),
            ..Roster::default()
        }
    }

    /// Records how far the wall clock is ahead of the monotonic clock. The roster's timeouts use
    /// the monotonic clock. It needs this offset only to tell whether a certificate has expired,
    /// and to show dates in messages.
    pub fn set_calendar(&mut self, calendar: Calendar) {
        self.calendar = calendar;
    }

    pub fn records(&self) -> Vec<ProxyRecord> {
        self.members
            .values()
            .map(|member| member.record.clone())
            .collect()
    }

    /// Adds a connection for a proxy that asks for configuration updates.
    ///
    /// The proxy acknowledges each configuration by its version number. The numbers start at a
    /// value derived from `random`, so that nobody else can guess one and forge an acknowledgment.
    ///
    /// # Errors
    /// Fails if there is no such proxy, or if the token lacks `service:write` on the proxy's
    /// service.
    pub fn admit(
        &mut self,
        applicant: ConnectingProxy,
        now_s: u64,
        random: u64,
    ) -> Result<Admission, Refusal> {
        let ConnectingProxy {
            id,
            registration,
            permissions,
            token,
            is_running,
            confirms_plans,
        } = applicant;
        if let Some(member) = self.members.get_mut(&id) {
            member.forget_expired_tokens(now_s, self.calendar);
        }

        // A running proxy may reconnect even if it has been deregistered or its token has been
        // revoked. Otherwise it would go on accepting calls without learning of changed intentions.
        // So use its saved registration and tokens, unless its process has just started.
        let remembered = if is_running {
            self.members.get(&id).map(|member| &member.record)
        } else {
            None
        };
        let is_deregistered = registration.is_none();
        let registration = registration
            .or_else(|| remembered.map(|record| record.registration.clone()))
            .ok_or_else(|| Refusal::Unknown(id.clone()))?;
        // A running proxy may reconnect even if its ACL token has lost `service:write`, because it
        // still needs new intentions for the callers that it serves. To keep anyone else from
        // posing as the proxy, allow that only if the proxy once obtained a certificate for the
        // same service with that token.
        let earlier_use = remembered
            .filter(|record| record.registration.service == registration.service)
            .and_then(|record| record.find(&token));
        let has_used_token_before = earlier_use.is_some();
        let UsedToken {
            certificate_end_s,
            services,
            ..
        } = earlier_use.cloned().unwrap_or_default();

        let permitted = permissions.and_then(|permissions| {
            permissions.require(Resource::Service.write(&registration.service))
        });
        let revocation = match permitted {
            Ok(()) => None,
            Err(denial) if has_used_token_before => Some(ReadError::denied(&denial).cause),
            Err(denial) => {
                let refusal = RefusedToken {
                    at_s: now_s,
                    service: registration.service,
                    error: ReadError::denied(&denial),
                };
                self.note_refusal(id, refusal);
                return Err(Refusal::Denied(denial));
            }
        };
        self.refusals.remove(&id);

        let status = UpdaterStatus {
            // Each connection numbers the configurations that it sends from a random start, so that
            // a version number also identifies the connection. Halving `random` leaves room to
            // count up without overflowing.
            version: random / 2,
            is_deregistered,
            is_revoked: revocation.is_some(),
            revocation_cause: revocation.unwrap_or_default(),
            certificate_end_s,
            services,
            ..UpdaterStatus::default()
        };
        let connection = Connection {
            token,
            confirms_plans,
            status: status.clone(),
            unconfirmed_since_s: None,
            apply_error: None,
            reported_fault: None,
            alive_at_s: None,
            confirmed_version: None,
        };
        let connection_id = self.add_connection(&id, &registration, connection, now_s);
        Ok(Admission {
            connection: connection_id,
            registration,
            status,
        })
    }

    /// Stores an admitted connection of the proxy `id`, and adds the proxy if it is new.
    fn add_connection(
        &mut self,
        id: &str,
        registration: &Registration,
        connection: Connection,
        now_s: u64,
    ) -> ConnectionId {
        self.last_connection += 1;
        let connection_id = ConnectionId(self.last_connection);
        let member = self.members.entry(id.to_owned()).or_insert_with(|| {
            let record = ProxyRecord {
                registration: registration.clone(),
                // A running proxy may reconnect with a token in this list even after the token is
                // revoked, so that it still learns of changed intentions. To keep strangers out,
                // `update` adds a token only once the proxy has obtained a certificate with it.
                tokens: Vec::new(),
            };
            Member::new(record, now_s, now_s)
        });
        self.index.insert(connection.index_keys(connection_id), id);
        member.connections.insert(connection_id, connection);
        connection_id
    }

    /// Remembers that a client which claimed to be the proxy `id` was refused because of its ACL
    /// token.
    fn note_refusal(&mut self, id: String, refusal: RefusedToken) {
        // If the proxy is disconnected, the refused token may be the reason, so keep it as a hint
        // for the operator. If the proxy is connected, the attempt probably came from somebody
        // else, and must not make the proxy look faulty.
        let is_disconnected = self
            .members
            .get(&id)
            .is_none_or(|member| member.connections.is_empty());
        if is_disconnected && self.refusals.len() < MEMBERS_MAX {
            self.refusals.insert(id, refusal);
        }
    }

    /// Stores the latest registration and status of the proxy on this connection. Returns what kind
    /// of change that was.
    pub fn update(
        &mut self,
        connection_id: ConnectionId,
        proxy: &Registration,
        status: &UpdaterStatus,
        now_s: u64,
    ) -> RosterChange {
        let Some(Member {
            record,
            connections,
            ..
        }) = self.members.get_mut(&proxy.id)
        else {
            return RosterChange::Nothing;
        };
        let Some(connection) = connections.get_mut(&connection_id) else {
            return RosterChange::Nothing;
        };
        if connection.status == *status && record.registration == *proxy {
            return RosterChange::Nothing;
        }
        // The connection's keys in `self.index` contain its version and its deadline for an
        // acknowledgment. Both may change here, so remove the old keys first and insert the new
        // keys afterwards.
        self.index.remove(connection.index_keys(connection_id));
        if connection.confirms_plans && status.version != connection.status.version {
            connection.unconfirmed_since_s.get_or_insert(now_s);
        }
        let old_status = std::mem::replace(&mut connection.status, status.clone());
        self.index
            .insert(connection.index_keys(connection_id), &proxy.id);

        // `record` lists the tokens with which this proxy has obtained certificates. The proxy may
        // reconnect with those even after they are revoked, so that it still learns of changed
        // intentions. A revoked token must not extend that right, so leave `record` unchanged while
        // the token is revoked.
        let has_new_record = if status.is_revoked {
            false
        } else {
            record.renew(proxy, connection.token, status)
        };
        let is_same_apart_from_version = *status
            == UpdaterStatus {
                version: status.version,
                ..old_status
            };
        if is_same_apart_from_version && !has_new_record {
            RosterChange::Plan
        } else {
            RosterChange::Facts
        }
    }

    /// Records a proxy's acknowledgment that it has applied the configuration with this version.
    /// `fault` describes any part that it could not apply. Returns true if this changes the result
    /// of `faults`.
    pub fn confirm(&mut self, version: u64, fault: Option<&str>, now_s: u64) -> bool {
        let fault = fault.map(printable);
        let mut has_changed = false;
        for (id, proxy) in self.index.with_version(version) {
            let Some(connection) = find_connection(&mut self.members, &proxy, id) else {
                continue;
            };
            // `with_version` also returns connections whose proxy has already acknowledged this
            // version of the configuration, and has since been sent a newer one. Skip those,
            // because only the configuration that was sent last can be acknowledged.
            if connection.status.version != version {
                continue;
            }
            has_changed |=
                connection.apply_error != fault || connection.is_confirmation_overdue(now_s);
            self.index.remove(connection.index_keys(id));
            connection.unconfirmed_since_s = None;
            connection.confirmed_version = Some(version);
            connection.apply_error.clone_from(&fault);
            self.index.insert(connection.index_keys(id), &proxy);
        }
        has_changed
    }

    /// Records what the proxy that runs the configuration with this version says about itself.
    /// `None` means that everything works. Returns true if that differs from its last report.
    pub fn note_fault(&mut self, version: u64, fault: Option<Failure>) -> bool {
        let Some((id, proxy)) = self.index.with_version(version).into_iter().next() else {
            return false;
        };
        let Some(connection) = find_connection(&mut self.members, &proxy, id) else {
            return false;
        };
        let fault = fault.map(|fault| Failure::new(fault.cause, &printable(&fault.error)));
        let has_changed = connection.reported_fault != fault;
        connection.reported_fault = fault;
        has_changed
    }

    /// Returns the services that the proxy with this version of the configuration acts for. The
    /// list is empty if no connected proxy has this version.
    pub fn services_of(&self, version: u64) -> &[String] {
        let connection = self
            .index
            .with_version(version)
            .into_iter()
            .find_map(|(id, proxy)| self.members.get(&proxy)?.connections.get(&id));
        connection.map_or(&[], |connection| &connection.status.services)
    }

    /// Returns the first deadline after `after_s` by which a proxy must acknowledge a configuration
    /// that was sent to it.
    pub fn next_overdue_s(&self, after_s: u64) -> Option<u64> {
        self.index.next_due_s(after_s)
    }

    /// Records a proxy's heartbeat. `version` is the version number of the configuration that the
    /// proxy runs. It identifies the proxy, because each connection counts its versions from a
    /// different random number.
    ///
    /// Returns true if this is the proxy's first heartbeat, or if the proxy had counted as hung.
    pub fn note_alive(&mut self, version: u64, now_s: u64) -> bool {
        let Some((id, proxy)) = self.index.with_version(version).into_iter().next() else {
            return false;
        };
        let Some(connection) = find_connection(&mut self.members, &proxy, id) else {
            return false;
        };
        let is_first_heartbeat = connection.alive_at_s.is_none();
        let was_hung = connection.is_hung(now_s);
        connection.alive_at_s = Some(now_s);
        is_first_heartbeat || was_hung
    }

    /// Returns the next time at which a proxy will count as hung, unless it sends a heartbeat
    /// first.
    pub fn next_silence_s(&self, now_s: u64) -> Option<u64> {
        let connections = self
            .members
            .values()
            .flat_map(|member| member.connections.values());
        let deadlines =
            connections.filter_map(|connection| Some(connection.alive_at_s? + SILENCE_S_MAX));
        deadlines.filter(|deadline_s| now_s < *deadline_s).min()
    }

    pub fn disconnect(&mut self, proxy: &str, id: ConnectionId, now_s: u64) {
        if let Some(member) = self.members.get_mut(proxy) {
            let ended = member.connections.remove(&id);
            if let Some(ended) = &ended {
                self.index.remove(ended.index_keys(id));
                member.token_disconnected_at_s.insert(ended.token, now_s);
            }
            member.was_outdated =
                ended.is_some_and(|ended| ended.outdated_reason(now_s, self.calendar).is_some());
            member.disconnected_at_s = now_s;
            member.expected_until_s = now_s + RETURN_S_MAX;
        }
    }

    /// Forgets the old records of refused proxy connections, and the disconnected proxies that are
    /// not expected to come back. After the short grace period for reconnecting, a proxy is
    /// forgotten in two cases:
    ///
    /// - It has no valid certificate, and so cannot be serving calls. The agent knows this because
    ///   it remembers a proxy's ACL tokens until the certificates obtained with them have expired.
    /// - It is deregistered, and has been away for `ABSENCE_S_MAX`.
    pub fn prune(&mut self, is_registered: &dyn Fn(&str) -> bool, now_s: u64) {
        self.refusals
            .retain(|id, refusal| is_registered(id) && now_s < refusal.at_s + REFUSAL_S_MAX);
        self.members.retain(|id, member| {
            member.forget_expired_tokens(now_s, self.calendar);
            if member.is_expected(now_s) {
                return true;
            }
            let may_still_serve = !member.record.tokens.is_empty();
            let may_return = is_registered(id) || now_s < member.disconnected_at_s + ABSENCE_S_MAX;
            may_still_serve && may_return
        });
        self.forget_excess_members();
    }

    /// If there are more than `MEMBERS_MAX` proxies, forgets those that have been disconnected
    /// longest.
    fn forget_excess_members(&mut self) {
        let mut absent: Vec<_> = self
            .members
            .iter()
            .filter(|(_, member)| member.connections.is_empty())
            .map(|(id, member)| (member.disconnected_at_s, id.clone()))
            .collect();
        absent.order();
        let excess = self.members.len().saturating_sub(MEMBERS_MAX);
        for (_, id) in absent.iter().take(excess) {
            self.members.remove(id);
        }
    }

    /// Returns the port from the proxy's last known registration, or `None` if the proxy is
    /// unknown.
    pub fn port(&self, proxy: &str) -> Option<u16> {
        self.members
            .get(proxy)
            .map(|member| member.record.registration.port)
    }

    /// Returns the port and the id of each proxy that is connected or is expected to reconnect
    /// soon. The agent must not assign these ports to other sidecars. Deregistered proxies are
    /// included, because deregistering a proxy does not stop its process.
    pub fn held_ports(&self, now_s: u64) -> Vec<(u16, String)> {
        let present = self
            .members
            .iter()
            .filter(|(_, member)| member.is_expected(now_s));
        present
            .map(|(id, member)| (member.record.registration.port, id.clone()))
            .collect()
    }

    /// Returns the ids of the proxies that are connected, have valid tokens, and have not stopped
    /// sending heartbeats.
    pub fn authorized(&self, now_s: u64) -> BTreeSet<String> {
        let members = self
            .members
            .iter()
            .filter(|(_, member)| member.is_authorized(now_s));
        members.map(|(id, _)| id.clone()).collect_set()
    }

    /// Returns the problems of all proxies that have any, by proxy id. For example, a proxy may be
    /// disconnected, run an outdated configuration, or have a revoked token.
    pub fn faults(&self, now_s: u64) -> BTreeMap<String, ProxyState> {
        let states = self
            .members
            .iter()
            .map(|(id, member)| (id, member.state(now_s, self.calendar)));
        let faults = states.filter(|(_, state)| *state != ProxyState::default());
        let mut faults = faults.map(|(id, state)| (id.clone(), state)).collect_map();
        for id in self.refusals.keys() {
            let outdated = &mut faults.entry(id.clone()).or_default().outdated;
            let reason =
                outdated.get_or_insert_with(|| "it is not connected to its agent".to_owned());
            reason.push_str(", and the agent has refused a request in its name: check its token");
        }
        faults
    }

    /// Returns why each proxy that has a problem does not work, by proxy id. This is the typed form
    /// of [`Roster::faults`], and also covers certificates and the instances of upstreams.
    pub fn failures(&self, now_s: u64) -> BTreeMap<String, ProxyFailure> {
        let mut failures = BTreeMap::new();
        for (id, member) in self.members.iter() {
            if let Some(failure) = member.failure(now_s, self.calendar) {
                let failure = ProxyFailure {
                    service: member.record.registration.service.clone(),
                    is_connected: !member.connections.is_empty(),
                    failure,
                };
                failures.insert(id.clone(), failure);
            }
        }
        // A refused token explains why a proxy is not connected, so it replaces that failure.
        for (id, RefusedToken { service, error, .. }) in &self.refusals {
            let text = format!("the agent has refused the proxy's token: {}", error.text);
            let failure = ProxyFailure {
                service: service.clone(),
                is_connected: false,
                failure: Failure::new(error.cause.clone(), &text),
            };
            failures.insert(id.clone(), failure);
        }
        failures
    }

    /// True if the agent has refused the proxy's token in the last minute.
    pub fn was_refused(&self, proxy: &str) -> bool {
        self.refusals.contains_key(proxy)
    }

    /// Returns the instances that the proxy's token may not read, or `None` if the proxy is not
    /// connected.
    pub fn hidden_instances(&self, proxy: &str) -> Option<&[UnreadableInstances]> {
        let newest = self.members.get(proxy)?.connections.values().last()?;
        Some(&newest.status.hidden)
    }

    /// Returns false while the agent waits for a proxy to reconnect, or has recently refused a
    /// proxy's token. The results of `held_ports` and `faults` may then change merely because time
    /// passes, so the caller should poll them frequently.
    ///
    /// The deadlines for acknowledgments and heartbeats are not covered. The caller gets those from
    /// [`Roster::next_overdue_s`] and [`Roster::next_silence_s`].
    pub fn is_settled(&self, now_s: u64) -> bool {
        self.refusals.is_empty()
            && self
                .members
                .values()
                .all(|member| member.expected_until_s <= now_s)
    }
}

impl Member {
    fn new(record: ProxyRecord, now_s: u64, expected_until_s: u64) -> Member {
        Member {
            token_disconnected_at_s: record
                .tokens
                .iter()
                .map(|token| (token.digest, now_s))
                .collect(),
            record,
            connections: SortedMap::new(),
            disconnected_at_s: now_s,
            expected_until_s,
            was_outdated: false,
        }
    }

    /// Forgets this proxy's old ACL tokens. A running proxy may reconnect with a remembered token
    /// even if the token has been revoked, so that it still learns of changed intentions.
    ///
    /// A token is forgotten once the certificates obtained with it have expired, and the proxy has
    /// not been connected with it for [`ABSENCE_S_MAX`].
    fn forget_expired_tokens(&mut self, now_s: u64, calendar: Calendar) {
        self.record.tokens.retain(|token| {
            let is_connected = self
                .connections
                .values()
                .any(|connection| connection.token == token.digest);
            let disconnected_at_s = self.token_disconnected_at_s.get(&token.digest);
            let may_return = disconnected_at_s
                .is_some_and(|disconnected_at_s| now_s < disconnected_at_s + ABSENCE_S_MAX);
            calendar.date_s(now_s) < token.certificate_end_s || is_connected || may_return
        });
        self.token_disconnected_at_s
            .retain(|digest, _| self.record.find(digest).is_some());
    }

    fn is_authorized(&self, now_s: u64) -> bool {
        !self.connections.is_empty()
            && self
                .connections
                .values()
                .all(|connection| !connection.status.is_revoked && !connection.is_hung(now_s))
    }

    /// True if the proxy is connected, or is expected to reconnect soon.
    fn is_expected(&self, now_s: u64) -> bool {
        !self.connections.is_empty() || now_s < self.expected_until_s
    }

    /// Says since when the proxy has been disconnected, unless it is connected or may be
    /// restarting.
    fn absence(&self, now_s: u64, calendar: Calendar) -> Option<String> {
        // Give a disconnected proxy `RETURN_S_MAX` seconds to reconnect before reporting it as
        // outdated, unless it already lacked the latest configuration when it disconnected.
        let is_grace_over = self.was_outdated || self.disconnected_at_s + RETURN_S_MAX <= now_s;
        if !self.connections.is_empty() || !is_grace_over {
            return None;
        }
        let since = calendar.timestamp(self.disconnected_at_s);
        Some(format!("has not been connected to its agent since {since}"))
    }

    fn failure(&self, now_s: u64, calendar: Calendar) -> Option<Failure> {
        if let Some(absence) = self.absence(now_s, calendar) {
            let text = format!("the proxy {absence}");
            return Some(Failure::new(Cause::ConnectionLost, &text));
        }
        // During a graceful restart, the new process waits for the ports of the old one. So a proxy
        // works as long as one of its processes does. If none does, the oldest has the reason.
        let connections = self.connections.values();
        let failures: Option<Vec<Failure>> = connections
            .map(|connection| connection.failure(now_s, calendar))
            .collect();
        failures?.into_iter().next()
    }

    fn state(&self, now_s: u64, calendar: Calendar) -> ProxyState {
        if let Some(absence) = self.absence(now_s, calendar) {
            let reason = format!("it {absence}");
            return ProxyState {
                outdated: Some(reason),
                ..ProxyState::default()
            };
        }
        ProxyState {
            outdated: self
                .connections
                .values()
                .find_map(|connection| connection.outdated_reason(now_s, calendar)),
            is_revoked: self
                .connections
                .values()
                .any(|connection| connection.status.is_revoked),
            forbidden: self
                .connections
                .values()
                .flat_map(|connection| connection.status.forbidden.clone())
                .collect(),
        }
    }
}

impl Connection {
    fn index_keys(&self, id: ConnectionId) -> IndexKeys {
        IndexKeys {
            id,
            sent_version: self.status.version,
            confirmed_version: self.confirmed_version,
            due_s: self.due_s(),
        }
    }

    /// Returns the deadline for the proxy's acknowledgment, if one is outstanding.
    fn due_s(&self) -> Option<u64> {
        self.unconfirmed_since_s
            .map(|since_s| since_s + CONFIRMATION_S_MAX)
    }

    fn is_confirmation_overdue(&self, now_s: u64) -> bool {
        self.due_s().is_some_and(|due_s| due_s <= now_s)
    }

    fn is_hung(&self, now_s: u64) -> bool {
        self.silent_since_s(now_s).is_some()
    }

    /// Returns the time of the last heartbeat, if that is so long ago that the proxy counts as
    /// hung.
    fn silent_since_s(&self, now_s: u64) -> Option<u64> {
        self.alive_at_s.filter(|at_s| at_s + SILENCE_S_MAX <= now_s)
    }

    /// Returns the most urgent reason why the proxy does not work. What makes calls fail now comes
    /// before what only keeps the proxy from being updated.
    fn failure(&self, now_s: u64, calendar: Calendar) -> Option<Failure> {
        if let Some(since_s) = self.silent_since_s(now_s) {
            let since = calendar.timestamp(since_s);
            let text = format!("the proxy has given no sign of life since {since}");
            return Some(Failure::new(Cause::ProcessHangs, &text));
        }
        if self.reported_fault.is_some() {
            return self.reported_fault.clone();
        }
        if let Some(error) = &self.apply_error {
            return Some(Failure::new(Cause::Unknown, error));
        }
        if let Some(failure) = self.status.failure() {
            return Some(failure);
        }
        if !self.is_confirmation_overdue(now_s) {
            return None;
        }
        let since = calendar.timestamp(self.unconfirmed_since_s?);
        let text = format!("the proxy has not accepted its configuration of {since}");
        Some(Failure::new(Cause::Unknown, &text))
    }

    /// Returns a sentence for the operator that explains why the proxy might be running an outdated
    /// configuration. If several of these reasons apply, only the first is given. The first two may
    /// make calls fail, so the others must not hide them.
    ///
    /// 1. The proxy has stopped sending heartbeats.
    /// 2. The proxy could not apply part of the configuration.
    /// 3. The agent cannot compute the configuration.
    /// 4. The proxy has not acknowledged the configuration in time.
    fn outdated_reason(&self, now_s: u64, calendar: Calendar) -> Option<String> {
        if let Some(since_s) = self.silent_since_s(now_s) {
            let since = calendar.timestamp(since_s);
            return Some(format!(
                "{NOTE_HANGS}, and has given no sign of life since {since}"
            ));
        }
        if let Some(fault) = &self.apply_error {
            return Some(format!("it cannot use a part of the current one: {fault}"));
        }
        if let Some(Failure { error, .. }) = &self.status.problem {
            let whose = if self.status.is_revoked {
                " with its own token"
            } else {
                ""
            };
            return Some(format!(
                "its agent cannot read the current one{whose}: {error}"
            ));
        }
        if !self.is_confirmation_overdue(now_s) {
            return None;
        }
        let since_s = self.unconfirmed_since_s?;
        Some(format!(
            "it has not accepted the one of {}",
            calendar.timestamp(since_s)
        ))
    }
}

/// Makes the text of a proxy's report safe to show, and limits its length.
fn printable(text: &str) -> String {
    let visible = text.chars().filter(|character| !character.is_control());
    visible.take(FAULT_CHARS_MAX).collect()
}

fn find_connection<'a>(
    members: &'a mut SortedMap<String, Member>,
    proxy: &str,
    id: ConnectionId,
) -> Option<&'a mut Connection> {
    members.get_mut(proxy)?.connections.get_mut(&id)
}
