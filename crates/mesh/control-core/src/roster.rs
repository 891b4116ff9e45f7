//! The proxies of an agent: which of them may connect, which ports they hold, and which
//! configuration each really has.
//!
//! Invariant: only a proxy that is running already can connect without a registration or without a
//! valid token. With a token that has lost its permission, it must have had a certificate for it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tribune_api::time::GoTime;
use tribune_mesh_model::Registration;
use tribune_mesh_model::stream::ProxyState;
use tribune_state::Rights;
use tribune_state::acl::{Denial, Resource};

use crate::FeedStatus;

/// More proxies than one machine runs. Beyond that, the ones that have been away longest go.
const MEMBERS_MAX: usize = 8192;
/// A proxy that is restarted with a new token runs next to the old one for a while.
const TOKENS_MAX: usize = 4;
/// A proxy that has lost its stream is back within this time, or within the next if the agent was
/// down too.
const RETURN_S_MAX: u64 = 10;
const RETURN_AFTER_START_S_MAX: u64 = 60;
/// A proxy confirms a plan within this time.
const CONFIRMATION_S_MAX: u64 = 5;
/// A deregistered proxy that stays away this long has ended.
const ABSENCE_S_MAX: u64 = 600;

#[derive(Debug, Default)]
pub struct Roster {
    /// By the id of the proxy.
    members: BTreeMap<String, Member>,
    last_connection: u64,
}

/// What the agent keeps of a proxy through its own restart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    registration: Registration,
    /// The digests of the tokens that have got certificates, each with the end of its last one.
    tokens: Vec<([u8; 32], u64)>,
}

#[derive(Debug)]
struct Member {
    record: Record,
    connections: BTreeMap<ConnectionId, Connection>,
    /// When the last connection ended, or the agent started.
    left_s: u64,
    /// Until then, it is expected back.
    expected_until_s: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(u64);

#[derive(Debug)]
struct Connection {
    token: [u8; 32],
    /// False for a proxy of a version that reports no plans.
    confirms_plans: bool,
    status: FeedStatus,
    /// Since when a plan waits for its confirmation.
    unconfirmed_since_s: Option<u64>,
}

/// A proxy that asks for its updates.
#[derive(Debug)]
pub struct Applicant {
    pub id: String,
    /// None if the agent has no service with that id.
    pub registration: Option<Registration>,
    pub rights: Result<Rights, Denial>,
    pub token: [u8; 32],
    /// True if it has had an earlier stream.
    pub is_running: bool,
    pub confirms_plans: bool,
}

#[derive(Debug)]
pub struct Admission {
    pub connection: ConnectionId,
    pub registration: Registration,
    /// The state in which its feed begins.
    pub status: FeedStatus,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("{}", tribune_api::messages::unknown_local_service(.0))]
    Unknown(String),
    #[error("{0}")]
    Denied(Denial),
}

impl Roster {
    /// For an agent that starts.
    pub fn restore(records: Vec<Record>, now_s: u64) -> Roster {
        let member = |record: Record| {
            let expected_until_s = now_s + RETURN_AFTER_START_S_MAX;
            let id = record.registration.id.clone();
            (id, Member { record, connections: BTreeMap::new(), left_s: now_s, expected_until_s })
        };
        Roster { members: records.into_iter().map(member).collect(), last_connection: 0 }
    }

    pub fn records(&self) -> Vec<Record> {
        self.members.values().map(|member| member.record.clone()).collect()
    }

    /// `random` begins the versions of its plans, so that nobody else can confirm one.
    ///
    /// # Errors
    /// If there is no such proxy, or the token may not run it.
    pub fn admit(
        &mut self,
        applicant: Applicant,
        now_s: u64,
        random: u64,
    ) -> Result<Admission, Refusal> {
        let Applicant { id, registration, rights, token, is_running, confirms_plans } = applicant;
        let record = self.members.get(&id).map(|member| &member.record).filter(|_| is_running);
        let is_deregistered = registration.is_none();
        let registration =
            registration.or_else(|| record.map(|record| record.registration.clone()));
        let registration = registration.ok_or_else(|| Refusal::Unknown(id.clone()))?;
        let record = record.filter(|record| record.registration.service == registration.service);
        let certificate_end_s = record.map_or(0, |record| record.certificate_end_s(&token));
        let permitted =
            rights.and_then(|own| own.require(Resource::Service.write(&registration.service)));
        let is_revoked = match permitted {
            Ok(()) => false,
            Err(_) if now_s < certificate_end_s => true,
            Err(denial) => return Err(Refusal::Denied(denial)),
        };
        let status = FeedStatus {
            version: random >> 1,
            is_deregistered,
            is_revoked,
            problem: None,
            certificate_end_s,
        };
        self.last_connection += 1;
        let connection = ConnectionId(self.last_connection);
        let member = self.members.entry(id).or_insert_with(|| Member {
            record: Record { registration: registration.clone(), tokens: Vec::new() },
            connections: BTreeMap::new(),
            left_s: now_s,
            expected_until_s: now_s,
        });
        let new =
            Connection { token, confirms_plans, status: status.clone(), unconfirmed_since_s: None };
        member.connections.insert(connection, new);
        Ok(Admission { connection, registration, status })
    }

    /// Takes the state of a feed after a step. False if that is nothing new.
    pub fn update(
        &mut self,
        id: ConnectionId,
        proxy: &Registration,
        status: &FeedStatus,
        now_s: u64,
    ) -> bool {
        let Some(Member { record, connections, .. }) = self.members.get_mut(&proxy.id) else {
            return false;
        };
        let Some(connection) = connections.get_mut(&id) else { return false };
        if connection.status == *status && record.registration == *proxy {
            return false;
        }
        if connection.confirms_plans && status.version != connection.status.version {
            connection.unconfirmed_since_s.get_or_insert(now_s);
        }
        connection.status = status.clone();
        if !status.is_revoked {
            record.renew(proxy, connection.token, status.certificate_end_s);
        }
        true
    }

    /// A proxy says that the plan with this version is in effect.
    pub fn confirm(&mut self, version: u64) {
        let connections =
            self.members.values_mut().flat_map(|member| member.connections.values_mut());
        for connection in connections.filter(|connection| connection.status.version == version) {
            connection.unconfirmed_since_s = None;
        }
    }

    pub fn disconnect(&mut self, proxy: &str, id: ConnectionId, now_s: u64) {
        if let Some(member) = self.members.get_mut(proxy) {
            member.connections.remove(&id);
            member.left_s = now_s;
            member.expected_until_s = now_s + RETURN_S_MAX;
        }
    }

    /// Forgets the proxies that have ended, or that can take no call any more.
    pub fn prune(&mut self, is_registered: &dyn Fn(&str) -> bool, now_s: u64) {
        self.members.retain(|id, member| {
            let has_certificate = member.record.tokens.iter().any(|(_, end_s)| now_s < *end_s);
            let may_return = is_registered(id) || now_s < member.left_s + ABSENCE_S_MAX;
            member.is_expected(now_s) || has_certificate && may_return
        });
        let absent = self.members.iter().filter(|(_, member)| member.connections.is_empty());
        let mut absent = Vec::from_iter(absent.map(|(id, member)| (member.left_s, id.clone())));
        absent.sort();
        for (_, id) in absent.iter().take(self.members.len().saturating_sub(MEMBERS_MAX)) {
            self.members.remove(id);
        }
    }

    /// The ports on which a proxy may be listening, whether or not it is registered, with its id.
    pub fn held_ports(&self, now_s: u64) -> Vec<(u16, String)> {
        let present = self.members.iter().filter(|(_, member)| member.is_expected(now_s));
        present.map(|(id, member)| (member.record.registration.port, id.clone())).collect()
    }

    /// The proxies that lack a part of their configuration, by their ids.
    pub fn faults(&self, now_s: u64) -> BTreeMap<String, ProxyState> {
        let states = self.members.iter().map(|(id, member)| (id, member.state(now_s)));
        let faults = states.filter(|(_, state)| *state != ProxyState::default());
        faults.map(|(id, state)| (id.clone(), state)).collect()
    }

    /// False if the passing of a few seconds alone may change the ports or the faults.
    pub fn is_settled(&self, now_s: u64) -> bool {
        self.members.values().all(|member| {
            let mut waits = member.connections.values().filter_map(|own| own.unconfirmed_since_s);
            member.expected_until_s <= now_s
                && waits.all(|since_s| since_s + CONFIRMATION_S_MAX <= now_s)
        })
    }
}

impl Member {
    fn is_expected(&self, now_s: u64) -> bool {
        !self.connections.is_empty() || now_s < self.expected_until_s
    }

    fn state(&self, now_s: u64) -> ProxyState {
        if self.connections.is_empty() && self.left_s + RETURN_S_MAX <= now_s {
            let why =
                format!("it has not been connected to its agent since {}", shown(self.left_s));
            return ProxyState { outdated: Some(why), is_revoked: false };
        }
        ProxyState {
            outdated: self.connections.values().find_map(|own| own.why_outdated(now_s)),
            is_revoked: self.connections.values().any(|own| own.status.is_revoked),
        }
    }
}

impl Connection {
    fn why_outdated(&self, now_s: u64) -> Option<String> {
        if let Some(why) = &self.status.problem {
            let whose = if self.status.is_revoked { " with its own token" } else { "" };
            return Some(format!("its agent cannot read the current one{whose}: {why}"));
        }
        let since_s =
            self.unconfirmed_since_s.filter(|since_s| since_s + CONFIRMATION_S_MAX <= now_s)?;
        Some(format!("it has not accepted the one of {}", shown(since_s)))
    }
}

impl Record {
    fn certificate_end_s(&self, token: &[u8; 32]) -> u64 {
        self.tokens.iter().find(|(known, _)| known == token).map_or(0, |(_, end_s)| *end_s)
    }

    fn renew(&mut self, registration: &Registration, token: [u8; 32], certificate_end_s: u64) {
        if self.registration != *registration {
            if self.registration.service != registration.service {
                self.tokens.clear();
            }
            self.registration = registration.clone();
        }
        if certificate_end_s > self.certificate_end_s(&token) {
            self.tokens.retain(|(known, _)| *known != token);
            self.tokens.insert(0, (token, certificate_end_s));
            self.tokens.truncate(TOKENS_MAX);
        }
    }
}

fn shown(time_s: u64) -> GoTime {
    GoTime::from_unix_ms(time_s * 1000)
}
