//! Turns a client's write of a configuration entry into a Raft command, after checking that the
//! client has permission and that the write breaks no discovery chain.
//!
//! A service's discovery chain is compiled from the routers, splitters and resolvers that its
//! requests pass. A write is applied to a copy of the entries, and the chains that it may affect
//! are compiled from that copy.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_mesh_model::codec::Keyword;
use tribune_mesh_model::entry::{
    DecodeError, Entry, IngressGateway, ManualAddresses, ServiceIntentions, StoredEntries as _,
    read_row,
};
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::{EntryTables, Protocol, WILDCARD, kind};
use tribune_sorted::SortedMap;
use tribune_state::acl::{Access, Denial};
use tribune_state::config_entry::{EntryCommand, EntryKey};
use tribune_state::replication::IntentionId;
use tribune_state::{Permissions, Secret};

use crate::discovery_chain::{self, ChainError, ChainRequest};
use crate::validation::{InvalidEntry, require, validate};
use crate::{OVER_LIMIT, intention};

/// The maximum number of configuration entries: enough for five each for ten thousand services.
const ENTRIES_MAX: usize = 50_000;
/// The maximum total size of all configuration entries. This fits half a million intentions, and a
/// client agent can still list them all.
pub const ENTRIES_BYTES_MAX: usize = 64 << 20;

/// A write of configuration entries that a client has requested. This type is serialized between
/// agents, so new variants must be appended, and existing ones never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryWrite {
    Put {
        json: Secret<String>,
        cas: Option<u64>,
    },
    Delete {
        kind: String,
        name: String,
        cas: Option<u64>,
    },
    /// Writes one intention, given as JSON. The intention is identified by its `ID` if it has one,
    /// and otherwise by its source and destination.
    Intention(IntentionWrite, String),
    /// Assigns these virtual addresses to a service, and removes them from any other service.
    Addresses(String, Vec<String>),
}

impl EntryWrite {
    /// For a check-and-set write, returns the key of the entry and the `ModifyIndex` that the
    /// client expects the entry to have.
    ///
    /// The index is returned as a mutable reference for the sake of secondary datacenters, which
    /// forward writes to the primary. Each datacenter has its own Raft indexes, so the secondary
    /// must first translate the client's index into the index that the entry has in the primary.
    pub fn condition(&mut self) -> Option<(EntryKey, &mut u64)> {
        match self {
            EntryWrite::Put {
                json,
                cas: Some(cas),
            } => {
                let entry = Entry::parse(json.expose()).ok()?;
                Some((EntryKey::new(entry.kind(), entry.name()), cas))
            }
            EntryWrite::Delete {
                kind,
                name,
                cas: Some(cas),
            } => Some((EntryKey::new(kind, name), cas)),
            _ => None,
        }
    }

    /// If this write deletes an intention by its source and destination names, returns that
    /// intention.
    pub fn deleted_intention(&self) -> Option<IntentionId> {
        let EntryWrite::Intention(IntentionWrite::Delete, json) = self else {
            return None;
        };
        let sent = ApiIntention::parse(json)
            .ok()
            .filter(|sent| sent.id.is_empty())?;
        let entry = EntryKey::new(kind::INTENTIONS, &sent.destination_name);
        Some(IntentionId {
            entry,
            caller: sent.source_name,
            peer: sent.source_peer,
        })
    }

    pub fn only_deletes(&self) -> bool {
        matches!(
            self,
            EntryWrite::Delete { .. } | EntryWrite::Intention(IntentionWrite::Delete, _)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntentionWrite {
    /// Writes the intention, and creates it if it does not exist.
    Put,
    Update,
    Delete,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum WriteError {
    #[error("{0}")]
    Denied(Denial),
    #[error(transparent)]
    Undecodable(#[from] DecodeError),
    #[error(transparent)]
    Invalid(#[from] InvalidEntry),
    #[error(transparent)]
    BreaksChain(#[from] ChainError),
    #[error("Cannot {verb} non-existent intention: '{id}'")]
    UnknownIntention { verb: &'static str, id: String },
    #[error("there are {ENTRIES_MAX} configuration entries, {OVER_LIMIT}: delete some")]
    TooManyEntries,
    #[error(
        "all configuration entries would take more than {ENTRIES_BYTES_MAX} bytes, {OVER_LIMIT}: \
         delete some"
    )]
    TooManyBytes,
}

impl From<Denial> for WriteError {
    fn from(denial: Denial) -> WriteError {
        WriteError::Denied(denial)
    }
}

/// Returns the command that carries out a write, or `None` if the write's `cas` index does not
/// match the stored entry. The command is empty if the write succeeds without changing anything.
///
/// # Errors
/// Fails if a permission is missing, or if the write would leave the entries invalid.
pub fn plan(
    entries: &EntryTables,
    permissions: &Permissions,
    datacenter: &str,
    write: &EntryWrite,
) -> Result<Option<EntryCommand>, WriteError> {
    // `new_entry` is `None` if the write deletes the entry.
    let (key, new_entry, cas) = match write {
        EntryWrite::Put { json, cas } => {
            let entry = Entry::parse(json.expose())?;
            let key = authorize(entries, permissions, entry.kind(), entry.name())?;
            (key, Some(entry), *cas)
        }
        EntryWrite::Delete { kind, name, cas } => {
            let key = authorize(entries, permissions, kind, name)?;
            (key, None, *cas)
        }
        EntryWrite::Intention(operation, json) => {
            let sent = ApiIntention::parse(json)?;
            let destination = destination(entries, *operation, &sent)?;
            let key = authorize(entries, permissions, kind::INTENTIONS, &destination)?;
            let entry = intention::write::changed(entries, *operation, &destination, sent)?;
            (key, entry, None)
        }
        EntryWrite::Addresses(service, addresses) => {
            authorize(entries, permissions, kind::MANUAL_ADDRESSES, service)?;
            let command = assign_addresses(entries, service, addresses);
            apply_within_limits(entries, &command)?;
            return Ok(Some(command));
        }
    };
    plan_entry_change(entries, datacenter, &key, new_entry, cas)
}

/// Returns the command that stores `new_entry` under `key`, or deletes the entry if `new_entry` is
/// `None`. The command is empty if the write succeeds without changing anything. The result is
/// `None` if the write fails because the `cas` index does not match the stored entry.
fn plan_entry_change(
    entries: &EntryTables,
    datacenter: &str,
    key: &EntryKey,
    new_entry: Option<Entry>,
    cas: Option<u64>,
) -> Result<Option<EntryCommand>, WriteError> {
    let new = match new_entry {
        Some(entry) => {
            let row = entry.to_row();
            validate(&entry, &row)?;
            Some(row)
        }
        None => None,
    };
    let old = entries.get(&key.kind, &key.name);
    let mut command = empty_command(entries);
    // For check-and-set, an entry that does not exist has the index 0.
    let stored_index = old.map_or(0, |old| old.modify_index.0);
    let cas_matches = cas.is_none_or(|cas| cas == stored_index);
    // A delete of a missing entry succeeds whatever `cas` is: the entry is gone as requested.
    if old.is_none() && new.is_none() {
        return Ok(Some(command));
    }
    if !cas_matches {
        return Ok(None);
    }
    match new {
        Some(new) if old.is_some_and(|old| old.json == new.json) => return Ok(Some(command)),
        Some(new) => command.put.push(new),
        None => command.delete.push(key.clone()),
    }

    let after = apply_within_limits(entries, &command)?;
    let changed_row = command.put.first().or(old.map(|old| &**old));
    let name = changed_row.map_or("", |row| &row.name);
    // Reject the write if it pushes a discovery chain over the size limit. A chain that was already
    // too large is tolerated, so that the operator can shrink it step by step. Such a chain can
    // come from a restore, or from an older version of Tribune.
    let too_large_after = check_graph(&after, datacenter, &key.kind, name)?;
    for service in &too_large_after {
        if !is_chain_too_large(entries, datacenter, service) {
            return Err(ChainError::TooLarge(service.clone()).into());
        }
    }
    Ok(Some(command))
}

/// Returns an empty command, to which the caller adds its changes. The command records the current
/// index of `entries`, which identifies the state against which the changes were validated.
fn empty_command(entries: &EntryTables) -> EntryCommand {
    EntryCommand {
        checked_at: entries.indexes.all,
        ..EntryCommand::default()
    }
}

fn is_chain_too_large(entries: &EntryTables, datacenter: &str, service: &str) -> bool {
    let request = ChainRequest {
        service,
        datacenter,
        ..ChainRequest::default()
    };
    matches!(
        discovery_chain::compile(entries, &request),
        Err(ChainError::TooLarge(_))
    )
}

/// Checks that `permissions` allow writing an entry, and returns the entry's key. Entry names are
/// not case-sensitive, so the permission is needed both for `name` and for the stored spelling.
fn authorize(
    entries: &EntryTables,
    permissions: &Permissions,
    kind: &str,
    name: &str,
) -> Result<EntryKey, Denial> {
    let stored_name = entries.get(kind, name).map_or(name, |old| &old.name);
    for spelling in [name, stored_name] {
        if let Some(need) = kind::need(kind, spelling, Access::Write) {
            permissions.require(need)?;
        }
    }
    Ok(EntryKey::new(kind, name))
}

/// Returns the configuration entries as they would be after `command`. Fails if that would exceed
/// the limit on their number or on their total size. If the entries are already over a limit, the
/// command fails only if it takes them even further over it.
fn apply_within_limits(
    entries: &EntryTables,
    command: &EntryCommand,
) -> Result<EntryTables, WriteError> {
    let mut after = entries.clone();
    for key in &command.delete {
        after.remove(key);
    }
    for row in &command.put {
        after.put(row.clone());
    }
    if after.count() > ENTRIES_MAX.max(entries.count()) {
        Err(WriteError::TooManyEntries)
    } else if after.bytes() > ENTRIES_BYTES_MAX.max(entries.bytes()) {
        Err(WriteError::TooManyBytes)
    } else {
        Ok(after)
    }
}

/// Returns the destination service of the intention that a write refers to.
fn destination(
    entries: &EntryTables,
    write: IntentionWrite,
    sent: &ApiIntention,
) -> Result<String, WriteError> {
    if sent.id.is_empty() || write == IntentionWrite::Put {
        return Ok(sent.destination_name.clone());
    }
    let verb = if write == IntentionWrite::Delete {
        "delete"
    } else {
        "modify"
    };
    intention::write::destination_of(entries, &sent.id).ok_or_else(|| {
        WriteError::UnknownIntention {
            verb,
            id: sent.id.clone(),
        }
    })
}

/// Returns the command that assigns the virtual `addresses` to `service`. Any other service that
/// has one of these addresses loses it.
fn assign_addresses(entries: &EntryTables, service: &str, addresses: &[String]) -> EntryCommand {
    let mut command = empty_command(entries);
    for other in entries.list(kind::MANUAL_ADDRESSES) {
        let held = read_row::<ManualAddresses>(other).addresses;
        let (lost, kept): (Vec<_>, _) = held
            .into_iter()
            .partition(|address| addresses.contains(address));
        if !lost.is_empty() && !other.name.eq_ignore_ascii_case(service) {
            store_addresses(&mut command, &other.name, kept);
        }
    }
    store_addresses(&mut command, service, addresses.to_vec());
    command
}

/// Adds a change to `command` that sets a service's virtual addresses. An empty list deletes them.
fn store_addresses(command: &mut EntryCommand, service: &str, addresses: Vec<String>) {
    if addresses.is_empty() {
        command
            .delete
            .push(EntryKey::new(kind::MANUAL_ADDRESSES, service));
    } else {
        let entry = ManualAddresses {
            name: service.to_owned(),
            addresses,
            ..Default::default()
        };
        command.put.push(entry.to_row());
    }
}

/// Checks that the discovery chains, gateways and intentions which depend on a changed entry are
/// still valid. `changed_kind` and `name` identify that entry.
///
/// A discovery chain that exceeds the size limit cannot be checked, and causes no error here.
/// Instead, the names of the services with oversized chains are returned, and the caller decides
/// whether to reject the change.
///
/// # Errors
/// Fails if a discovery chain, a gateway or an intention is no longer valid.
pub fn check_graph(
    entries: &EntryTables,
    datacenter: &str,
    changed_kind: &str,
    name: &str,
) -> Result<Vec<String>, WriteError> {
    check_gateway_name(entries, changed_kind, name)?;

    let services = affected_services(entries, changed_kind, name);
    let listeners = listener_protocols(entries, &services);
    let mut too_large = Vec::new();
    for service in &services {
        let request = ChainRequest {
            service,
            datacenter,
            ..ChainRequest::default()
        };
        let protocol = match discovery_chain::compile(entries, &request) {
            Err(ChainError::TooLarge(service)) => {
                too_large.push(service);
                continue;
            }
            compiled => compiled?.protocol,
        };
        for wanted in listeners.get(service).into_iter().flatten() {
            require!(
                *wanted == protocol,
                "service {service:?} has protocol \"{protocol}\", which does not match defined \
                 listener protocol \"{wanted}\""
            );
        }
        require!(
            protocol.is_http() || !has_http_permissions(entries, service),
            "service {service:?} has protocol \"{protocol}\", which is incompatible with L7 \
             intentions permissions"
        );
    }
    Ok(too_large)
}

/// Checks that an `ingress-gateway` entry and a `terminating-gateway` entry do not share `name`,
/// since one gateway cannot be of both kinds. Does nothing if `changed_kind` is neither of them.
fn check_gateway_name(
    entries: &EntryTables,
    changed_kind: &str,
    name: &str,
) -> Result<(), WriteError> {
    if kind::GATEWAYS.contains(&changed_kind)
        && let Some(other) = kind::GATEWAYS
            .into_iter()
            .find(|other| *other != changed_kind)
    {
        let is_name_shared = kind::GATEWAYS
            .iter()
            .all(|kind| entries.get(kind, name).is_some());
        require!(
            !is_name_shared,
            "cannot create a {changed_kind:?} config entry with name {name:?}, a {other:?} config \
             entry with that name already exists"
        );
    }
    Ok(())
}

/// Returns true if an intention for the destination `service` has HTTP permissions.
fn has_http_permissions(entries: &EntryTables, service: &str) -> bool {
    let intentions = entries.find_or_empty::<ServiceIntentions>(service);
    intentions
        .sources
        .iter()
        .any(|source| !source.permissions.is_empty())
}

/// Returns, for each of these services, the protocols of the ingress listeners that list it.
fn listener_protocols<'a>(
    entries: &EntryTables,
    services: &'a [String],
) -> SortedMap<&'a String, Vec<Keyword<Protocol>>> {
    let mut by_service = SortedMap::new();
    for service in services {
        by_service.insert(service, Vec::new());
    }
    for row in entries.list(kind::INGRESS) {
        if !row.links.iter().any(|link| by_service.contains_key(link)) {
            continue;
        }
        for listener in read_row::<IngressGateway>(row).listeners.iter() {
            for service in listener.services.iter() {
                if let Some(protocols) = by_service.get_mut(&service.name)
                    && !protocols.contains(&listener.protocol)
                {
                    protocols.push(listener.protocol.clone());
                }
            }
        }
    }
    by_service
}

/// Returns the services whose discovery chains a changed entry may affect, starting with the ones
/// that refer to it most directly. `changed_kind` is the kind of the entry.
fn affected_services(entries: &EntryTables, changed_kind: &str, name: &str) -> Vec<String> {
    let mut services = match changed_kind {
        kind::PROXY_DEFAULTS => configured_services(entries),
        kind::INGRESS => entries
            .get(changed_kind, name)
            .map(|row| row.links.clone())
            .unwrap_or_default(),
        kind::INTENTIONS => vec![name.to_owned()],
        _ if kind::OF_CHAIN.contains(&changed_kind) => {
            discovery_chain::with_dependants(entries, name)
        }
        _ => Vec::new(),
    };
    let mut seen = BTreeSet::new();
    services.retain(|service| service != WILDCARD && seen.insert(service.clone()));
    services
}

/// Returns the services that have a router, a splitter, a resolver or intentions, or that an
/// ingress gateway lists. A service may appear more than once.
fn configured_services(entries: &EntryTables) -> Vec<String> {
    let mut services = Vec::new();
    for entry_kind in [
        kind::ROUTER,
        kind::SPLITTER,
        kind::RESOLVER,
        kind::INTENTIONS,
    ] {
        for row in entries.list(entry_kind) {
            services.push(row.name.clone());
        }
    }
    for row in entries.list(kind::INGRESS) {
        services.extend_from_slice(&row.links);
    }
    services
}
