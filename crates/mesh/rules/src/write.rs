//! Turns the write of a client into a command, if the client may make it and no chain breaks.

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
use tribune_state::copies::IntentionId;
use tribune_state::{Rights, Secret};

use crate::chain::{self, ChainError, ChainRequest};
use crate::validation::{InvalidEntry, require, validate};
use crate::{OVER_LIMIT, intention};

/// Five for each of ten thousand services.
const ENTRIES_MAX: usize = 50_000;
/// Room for half a million intentions. A client agent can still list them all.
pub const ENTRIES_BYTES_MAX: usize = 64 << 20;

/// Variants are appended, never reordered.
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
    /// With the intention as JSON. Its `ID` names it, or else its source and destination.
    Intention(IntentionWrite, String),
    /// Gives a service these virtual addresses, and takes them from others.
    Addresses(String, Vec<String>),
}

impl EntryWrite {
    /// The entry whose index it checks, and that index.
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

    /// The intention that it deletes by its names.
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
    /// Creates it if it does not exist.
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

/// The changes that a write makes; none if its `cas` does not hold.
///
/// # Errors
/// If a permission is missing, or the entries would be invalid.
pub fn plan(
    entries: &EntryTables,
    rights: &Rights,
    datacenter: &str,
    write: &EntryWrite,
) -> Result<Option<EntryCommand>, WriteError> {
    let authorize = |kind: &str, name: &str| {
        let old = entries.get(kind, name).map_or(name, |old| &old.name);
        let mut needs = [name, old]
            .into_iter()
            .filter_map(|name| kind::need(kind, name, Access::Write));
        needs
            .try_for_each(|need| rights.require(need))
            .map(|()| EntryKey::new(kind, name))
    };
    let (key, new, cas) = match write {
        EntryWrite::Put { json, cas } => {
            let entry = Entry::parse(json.expose())?;
            (authorize(entry.kind(), entry.name())?, Some(entry), *cas)
        }
        EntryWrite::Delete { kind, name, cas } => (authorize(kind, name)?, None, *cas),
        EntryWrite::Intention(write, json) => {
            let sent = ApiIntention::parse(json)?;
            let destination = destination(entries, *write, &sent)?;
            let key = authorize(kind::INTENTIONS, &destination)?;
            (
                key,
                intention::write::changed(entries, *write, &destination, sent)?,
                None,
            )
        }
        EntryWrite::Addresses(service, addresses) => {
            authorize(kind::MANUAL_ADDRESSES, service)?;
            let command = assign(entries, service, addresses);
            return applied(entries, &command).map(|_| Some(command));
        }
    };
    let checked_row = |entry: Entry| {
        let row = entry.to_row();
        validate(&entry, &row).map(|()| row)
    };
    let new = new.map(checked_row).transpose()?;
    let old = entries.get(&key.kind, &key.name);
    let mut command = EntryCommand {
        checked_at: entries.indexes.all,
        ..EntryCommand::default()
    };
    let holds = cas.is_none_or(|cas| cas == old.map_or(0, |old| old.modify_index.0));
    match (old, new) {
        (None, None) => return Ok(Some(command)),
        _ if !holds => return Ok(None),
        (Some(old), Some(new)) if old.json == new.json => return Ok(Some(command)),
        (_, Some(new)) => command.put.push(new),
        (_, None) => command.delete.push(key.clone()),
    }
    let after = applied(entries, &command)?;
    let name = command
        .put
        .first()
        .or(old.map(|old| &**old))
        .map_or("", |row| &row.name);
    // A chain that a restore or an earlier version has left too large must be able to shrink.
    for service in &check_graph(&after, datacenter, &key.kind, name)? {
        let request = ChainRequest {
            service,
            datacenter,
            ..ChainRequest::default()
        };
        if !matches!(
            chain::compile(entries, &request),
            Err(ChainError::TooLarge(_))
        ) {
            return Err(ChainError::TooLarge(service.clone()).into());
        }
    }
    Ok(Some(command))
}

/// The entries after a command. Those that are beyond a limit already may do anything but grow.
fn applied(entries: &EntryTables, command: &EntryCommand) -> Result<EntryTables, WriteError> {
    let mut after = entries.clone();
    for key in &command.delete {
        after.remove(key);
    }
    command.put.iter().for_each(|row| after.put(row.clone()));
    if after.count() > ENTRIES_MAX.max(entries.count()) {
        Err(WriteError::TooManyEntries)
    } else if after.bytes() > ENTRIES_BYTES_MAX.max(entries.bytes()) {
        Err(WriteError::TooManyBytes)
    } else {
        Ok(after)
    }
}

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

fn assign(entries: &EntryTables, service: &str, addresses: &[String]) -> EntryCommand {
    let mut command = EntryCommand {
        checked_at: entries.indexes.all,
        ..EntryCommand::default()
    };
    let mut store = |name: &str, addresses: Vec<String>| {
        if addresses.is_empty() {
            command
                .delete
                .push(EntryKey::new(kind::MANUAL_ADDRESSES, name));
        } else {
            let entry = ManualAddresses {
                name: name.to_owned(),
                addresses,
                ..Default::default()
            };
            command.put.push(entry.to_row());
        }
    };
    for other in entries.list(kind::MANUAL_ADDRESSES) {
        let held = read_row::<ManualAddresses>(other).addresses;
        let (lost, kept): (Vec<_>, _) = held
            .into_iter()
            .partition(|address| addresses.contains(address));
        if !lost.is_empty() && !other.name.eq_ignore_ascii_case(service) {
            store(&other.name, kept);
        }
    }
    store(service, addresses.to_vec());
    command
}

/// Checks all that depends on the entry that has changed. Returns the services whose chains are too
/// large to be checked.
///
/// # Errors
/// If a chain, a gateway or an intention breaks.
pub fn check_graph(
    entries: &EntryTables,
    datacenter: &str,
    changed: &str,
    name: &str,
) -> Result<Vec<String>, WriteError> {
    if let Some(other) = kind::GATEWAYS.into_iter().find(|other| *other != changed) {
        require!(
            kind::GATEWAYS
                .iter()
                .any(|kind| entries.get(kind, name).is_none())
                || !kind::GATEWAYS.contains(&changed),
            "cannot create a {changed:?} config entry with name {name:?}, a {other:?} config entry \
             with that name already exists"
        );
    }
    let services = affected(entries, changed, name);
    let listeners = listener_protocols(entries, &services);
    let mut too_large = Vec::new();
    for service in &services {
        let request = ChainRequest {
            service,
            datacenter,
            ..ChainRequest::default()
        };
        let protocol = match chain::compile(entries, &request) {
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
        let has_permissions = || {
            let intentions = entries.find_or_empty::<ServiceIntentions>(service);
            intentions
                .sources
                .iter()
                .any(|source| !source.permissions.is_empty())
        };
        require!(
            protocol.is_http() || !has_permissions(),
            "service {service:?} has protocol \"{protocol}\", which is incompatible with L7 \
             intentions permissions"
        );
    }
    Ok(too_large)
}

/// The protocols of the ingress listeners that have each of these services.
fn listener_protocols<'a>(
    entries: &EntryTables,
    services: &'a [String],
) -> SortedMap<&'a String, Vec<Keyword<Protocol>>> {
    let mut found = SortedMap::new();
    for service in services {
        found.insert(service, Vec::new());
    }
    for row in entries.list(kind::INGRESS) {
        if !row.links.iter().any(|link| found.contains_key(link)) {
            continue;
        }
        for listener in read_row::<IngressGateway>(row).listeners.iter() {
            for service in listener.services.iter() {
                let known = found.get_mut(&service.name);
                if let Some(known) = known.filter(|known| !known.contains(&listener.protocol)) {
                    known.push(listener.protocol.clone());
                }
            }
        }
    }
    found
}

/// The services whose chains an entry may change, the nearest first.
fn affected(entries: &EntryTables, changed: &str, name: &str) -> Vec<String> {
    let mut services = match changed {
        kind::PROXY_DEFAULTS => {
            let kinds = [
                kind::ROUTER,
                kind::SPLITTER,
                kind::RESOLVER,
                kind::INTENTIONS,
            ];
            let mut named = Vec::new();
            for named_kind in kinds {
                for row in entries.list(named_kind) {
                    named.push(row.name.clone());
                }
            }
            for row in entries.list(kind::INGRESS) {
                named.extend_from_slice(&row.links);
            }
            named
        }
        kind::INGRESS => entries
            .get(changed, name)
            .map(|row| row.links.clone())
            .unwrap_or_default(),
        kind::INTENTIONS => vec![name.to_owned()],
        _ if kind::OF_CHAIN.contains(&changed) => chain::with_dependants(entries, name),
        _ => Vec::new(),
    };
    let mut seen = BTreeSet::new();
    services.retain(|service| service != WILDCARD && seen.insert(service.clone()));
    services
}
