//! Turns the write of a client into a command, if the client may make it and no chain breaks.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tribune_state::acl::{Access, Denial};
use tribune_state::config_entry::{EntryCommand, EntryKey};
use tribune_state::copies::IntentionId;
use tribune_state::{Rights, Secret};

use crate::chain::{self, ChainRequest};
use crate::{EntryRow, EntryTables, Fields, WILDCARD, entry, intention, kind, require};

/// Five for each of ten thousand services.
const ENTRIES_MAX: usize = 50_000;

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
            EntryWrite::Put { json, cas: Some(cas) } => {
                Some((entry::decode(&serde_json::from_str(json.expose()).ok()?).ok()?.key(), cas))
            }
            EntryWrite::Delete { kind, name, cas: Some(cas) } => {
                Some((EntryKey::new(kind, name), cas))
            }
            _ => None,
        }
    }

    /// The intention that it deletes by its names.
    pub fn deleted_intention(&self) -> Option<IntentionId> {
        let EntryWrite::Intention(IntentionWrite::Delete, json) = self else { return None };
        let sent = serde_json::from_str::<Value>(json).ok().filter(|sent| !sent.has("ID"))?;
        let [caller, peer] = ["SourceName", "SourcePeer"].map(|name| sent.text(name).to_owned());
        let entry = EntryKey::new(kind::INTENTIONS, sent.text("DestinationName"));
        Some(IntentionId { entry, caller, peer })
    }

    pub fn only_deletes(&self) -> bool {
        matches!(self, EntryWrite::Delete { .. } | EntryWrite::Intention(IntentionWrite::Delete, _))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IntentionWrite {
    /// Creates it if it does not exist.
    Put,
    Update,
    Delete,
}

#[derive(Debug, PartialEq, thiserror::Error, derive_more::From)]
pub enum WriteError {
    #[error("{0}")]
    Denied(Denial),
    #[error("{0}")]
    Invalid(String),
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
        let mut needs =
            [name, old].into_iter().filter_map(|name| kind::need(kind, name, Access::Write));
        needs.try_for_each(|need| rights.require(need)).map(|()| EntryKey::new(kind, name))
    };
    let parse = |json: &str| serde_json::from_str::<Value>(json).map_err(|why| why.to_string());
    let (key, new, cas) = match write {
        EntryWrite::Put { json, cas } => {
            let row = entry::decode(&parse(json.expose())?)?;
            (authorize(&row.kind, &row.name)?, Some(row), *cas)
        }
        EntryWrite::Delete { kind, name, cas } => (authorize(kind, name)?, None, *cas),
        EntryWrite::Intention(write, json) => {
            let sent = parse(json)?;
            let destination = destination(entries, *write, &sent)?;
            (
                authorize(kind::INTENTIONS, &destination)?,
                intention::write::changed(entries, *write, &destination, &sent)?,
                None,
            )
        }
        EntryWrite::Addresses(service, addresses) => {
            authorize(kind::MANUAL_ADDRESSES, service)?;
            return Ok(Some(assign(entries, service, addresses)));
        }
    };
    new.iter().try_for_each(entry::validate)?;
    let (old, mut after) = (entries.get(&key.kind, &key.name), entries.clone());
    let mut command = EntryCommand { checked_at: entries.indexes.all, ..EntryCommand::default() };
    let holds = cas.is_none_or(|cas| cas == old.map_or(0, |old| old.modify_index.0));
    match (old, new) {
        (None, None) => return Ok(Some(command)),
        _ if !holds => return Ok(None),
        (Some(old), Some(new)) if old.json == new.json => return Ok(Some(command)),
        (_, Some(new)) => command.put.push(new),
        (_, None) => command.delete.push(key.clone()),
    }
    after.remove(&key);
    command.put.iter().for_each(|row| after.put(row.clone()));
    require!(
        old.is_some() || after.count() <= ENTRIES_MAX,
        "there are {ENTRIES_MAX} configuration entries: delete some"
    );
    let name = command.put.first().or(old.map(|old| &**old)).map_or("", |row| &row.name);
    check_graph(&after, datacenter, &key.kind, name)?;
    Ok(Some(command))
}

fn destination(
    entries: &EntryTables,
    write: IntentionWrite,
    sent: &Value,
) -> Result<String, String> {
    let id = sent.text("ID");
    if id.is_empty() || write == IntentionWrite::Put {
        return Ok(sent.text("DestinationName").to_owned());
    }
    let verb = if write == IntentionWrite::Delete { "delete" } else { "modify" };
    intention::write::destination_of(entries, id)
        .ok_or_else(|| format!("Cannot {verb} non-existent intention: '{id}'"))
}

fn assign(entries: &EntryTables, service: &str, addresses: &[String]) -> EntryCommand {
    let mut command = EntryCommand { checked_at: entries.indexes.all, ..EntryCommand::default() };
    let mut set = |name: &str, all: Vec<&str>| match all.is_empty() {
        true => command.delete.push(EntryKey::new(kind::MANUAL_ADDRESSES, name)),
        false => command.put.push(entry::row(
            &json!({ "Kind": kind::MANUAL_ADDRESSES, "Name": name, "Addresses": all }),
        )),
    };
    for other in entries.list(kind::MANUAL_ADDRESSES) {
        let fields = other.fields();
        let mut kept = fields.texts("Addresses");
        kept.retain(|address| !addresses.iter().any(|it| it == address));
        if kept.len() < fields.list("Addresses").len() && !other.name.eq_ignore_ascii_case(service)
        {
            set(&other.name, kept);
        }
    }
    set(service, addresses.iter().map(String::as_str).collect());
    command
}

/// Checks all that depends on the entry that has changed.
///
/// # Errors
/// If a chain, a gateway or an intention breaks.
pub fn check_graph(
    entries: &EntryTables,
    datacenter: &str,
    changed: &str,
    name: &str,
) -> Result<(), String> {
    if let Some(other) = kind::GATEWAYS.into_iter().find(|other| *other != changed) {
        require!(
            kind::GATEWAYS.iter().any(|kind| entries.get(kind, name).is_none())
                || !kind::GATEWAYS.contains(&changed),
            "cannot create a {changed:?} config entry with name {name:?}, a {other:?} config entry \
             with that name already exists"
        );
    }
    let gateways = Vec::from_iter(entries.list(kind::INGRESS).into_iter().map(|row| row.fields()));
    for service in &affected(entries, changed, name) {
        let request = ChainRequest { service, datacenter, ..ChainRequest::default() };
        let protocol = chain::compile(entries, &request).map_err(|why| why.to_string())?.protocol;
        for listener in gateways.iter().flat_map(|gateway| gateway.list("Listeners")) {
            let wanted = listener.text("Protocol");
            require!(
                wanted == protocol
                    || listener.list("Services").iter().all(|it| it.text("Name") != service),
                "service {service:?} has protocol {protocol:?}, which does not match defined \
                 listener protocol {wanted:?}"
            );
        }
        let intentions = entries.fields(kind::INTENTIONS, service);
        require!(
            chain::is_http(&protocol)
                || !intentions.list("Sources").iter().any(|it| it.has("Permissions")),
            "service {service:?} has protocol {protocol:?}, which is incompatible with L7 \
             intentions permissions"
        );
    }
    Ok(())
}

/// The services whose chains an entry may change, the nearest first.
fn affected(entries: &EntryTables, changed: &str, name: &str) -> Vec<String> {
    let routing =
        [kind::ROUTER, kind::SPLITTER, kind::RESOLVER].map(|kind| entries.list(kind)).concat();
    let mut services = match changed {
        kind::PROXY_DEFAULTS => {
            let named =
                routing.into_iter().chain(entries.list(kind::INTENTIONS)).map(|row| &row.name);
            named
                .chain(entries.list(kind::INGRESS).into_iter().flat_map(|row| &row.links))
                .cloned()
                .collect()
        }
        kind::INGRESS => {
            entries.get(changed, name).map(|row| row.links.clone()).unwrap_or_default()
        }
        kind::INTENTIONS => vec![name.to_owned()],
        _ if kind::OF_CHAIN.contains(&changed) => with_dependants(&routing, name),
        _ => Vec::new(),
    };
    let mut seen = BTreeSet::new();
    services.retain(|service| service != WILDCARD && seen.insert(service.clone()));
    services
}

fn with_dependants(routing: &[&Arc<EntryRow>], name: &str) -> Vec<String> {
    let (mut found, mut seen, mut count) = (vec![name.to_owned()], BTreeSet::new(), 0);
    seen.insert(name.to_ascii_lowercase());
    while std::mem::replace(&mut count, found.len()) < found.len() {
        for row in routing {
            if row.links.iter().any(|it| seen.contains(&it.to_ascii_lowercase()))
                && seen.insert(row.key().name)
            {
                found.push(row.name.clone());
            }
        }
    }
    found
}
