//! The rows that clients write. Each write has a serial number, which is stored in its row, so
//! the content of any datacenter says which writes it holds.

use std::fmt;

use serde_json::json;
use tribune_mesh_model::entry::{ServiceDefaults, ServiceIntentions, read_row};
use tribune_mesh_model::kind;
use tribune_mesh_rules::write::{EntryWrite, IntentionWrite};
use tribune_sorted::SortedMap;
use tribune_state::acl::templates::REPLICATION;
use tribune_state::acl::{AclKind, AclRow, Details, Grant, PolicyDetails, TokenDetails};
use tribune_state::replication::{CopiedRow, CopyCommand, PartEnd, RowChange, RowId};
use tribune_state::{Caller, Command, Secret};
use uuid::Uuid;

/// The keys that the secondaries copy.
pub const COPIED: &str = "app/";

/// What one write changes: a row, or the intention of one caller in an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    pub row: RowId,
    pub caller: Option<String>,
}

impl Cell {
    /// True for a token or an intention.
    pub fn gives_access(&self) -> bool {
        self.caller.is_some() || self.is_token()
    }

    pub fn is_token(&self) -> bool {
        matches!(self.row, RowId::Acl(AclKind::Token, _))
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.row)?;
        self.caller
            .iter()
            .try_for_each(|caller| write!(out, " from {caller}"))
    }
}

/// The serial numbers in a row. The built-in rows and the operator's tokens have none.
pub fn cells(row: &CopiedRow) -> SortedMap<Cell, u64> {
    let cell = |caller: Option<&str>, serial: &str| {
        Some((
            Cell {
                row: row.id(),
                caller: caller.map(str::to_owned),
            },
            serial.parse().ok()?,
        ))
    };
    match row {
        CopiedRow::Acl(row) => cell(None, &row.description).into_iter().collect(),
        CopiedRow::Key(row) => cell(None, &String::from_utf8_lossy(row.value()))
            .into_iter()
            .collect(),
        CopiedRow::Entry(row) if row.kind == kind::INTENTIONS => {
            let entry: ServiceIntentions = read_row(row);
            entry
                .sources
                .iter()
                .filter_map(|own| cell(Some(&own.name), &own.description))
                .collect()
        }
        CopiedRow::Entry(row) => cell(None, &read_row::<ServiceDefaults>(row).external_sni)
            .into_iter()
            .collect(),
    }
}

/// The intention with this serial number denies.
pub fn denies(serial: u64) -> bool {
    serial.is_multiple_of(2)
}

pub fn intention(
    write: IntentionWrite,
    (caller, service): (&str, &str),
    serial: u64,
) -> EntryWrite {
    let action = if denies(serial) { "deny" } else { "allow" };
    let fields = json!({
        "SourceName": caller,
        "DestinationName": service,
        "Action": action,
        "Description": serial.to_string(),
    });
    EntryWrite::Intention(write, fields.to_string())
}

pub fn defaults(service: &str, serial: u64) -> EntryWrite {
    let fields =
        json!({ "Kind": kind::DEFAULTS, "Name": service, "ExternalSNI": serial.to_string() });
    EntryWrite::Put {
        json: Secret::new(fields.to_string()),
        cas: None,
    }
}

/// A token, policy or role with the serial number of its creation in its id.
pub fn access_row(kind: AclKind, serial: u64, name: String) -> AclRow {
    let details = match kind {
        AclKind::Policy => {
            let text = String::new();
            let rules = Vec::new().into();
            let datacenters = Vec::new();
            Details::Policy(PolicyDetails {
                text,
                rules,
                datacenters,
            })
        }
        AclKind::Role => Details::Role(Vec::new()),
        _ => Details::Token(TokenDetails {
            secret: id(2, serial).as_str().into(),
            ..Default::default()
        }),
    };
    let name = if kind == AclKind::Token {
        String::new()
    } else {
        name
    };
    AclRow {
        name,
        description: serial.to_string(),
        ..AclRow::new(&id(1, serial), details)
    }
}

pub fn management_token(place: usize) -> Caller {
    id(3, place as u64).as_str().into()
}

pub fn replication_token(place: usize) -> Caller {
    id(4, place as u64).as_str().into()
}

/// The token with the secret that a datacenter copies with, and a new accessor.
pub fn replication_row(place: usize, serial: u64) -> AclRow {
    let template = REPLICATION.to_owned();
    let grants = vec![Grant::Template {
        template,
        name: None,
        datacenters: Vec::new(),
    }];
    let secret = replication_token(place).expose().into();
    let details = TokenDetails {
        secret,
        grants,
        ..TokenDetails::default()
    };
    AclRow::new(&id(5, serial), Details::Token(details))
}

pub fn id(group: u64, number: u64) -> String {
    Uuid::from_u64_pair(group << 32, number).to_string()
}

/// A command in one line of the trace.
pub struct Brief<'a>(pub &'a Command);

impl fmt::Display for Brief<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |row: &CopiedRow| {
            let serials = cells(row)
                .into_iter()
                .map(|(cell, serial)| (cell.caller, serial));
            let serials =
                serials.map(|(caller, it)| format!(" {}#{it}", caller.unwrap_or_default()));
            format!("{}{}", row.id(), String::from_iter(serials))
        };
        let change = |change: &RowChange| match change {
            RowChange::Put(put, _) => format!("put {}", row(put)),
            RowChange::Merge(merged, _) => format!("merge {}", row(merged)),
            RowChange::Delete(id) => format!("delete {id}"),
            RowChange::Confirm(id, _) => format!("confirm {id}"),
            RowChange::Conflict(id, it) => format!("{:?} {id}", it.as_ref().map(|it| it.kind)),
        };
        let command = match self.0 {
            Command::Copies(command) => &**command,
            Command::Entries(command) => {
                let put = command
                    .put
                    .iter()
                    .map(|it| row(&CopiedRow::Entry(it.clone().into())));
                return write!(
                    out,
                    "put {:?}, delete {:?}",
                    Vec::from_iter(put),
                    command.delete
                );
            }
            command => return write!(out, "{:.260}", format!("{command:?}")),
        };
        match command {
            CopyCommand::Store(part) => {
                let is_foreign = matches!(&part.end, PartEnd::Finish(end) if end.learned.is_none());
                let changes: Vec<_> = part.changes.iter().map(change).collect();
                write!(out, "{:?} foreign: {is_foreign} {changes:?}", part.scope)
            }
            CopyCommand::SetOwnership(update) => {
                let owner = update.ownership.as_ref().map(|it| {
                    let claim = it
                        .claim
                        .as_ref()
                        .map(|it| (it.term, &it.primary, &it.former));
                    (&it.primary, &it.configured, it.is_taking_over, claim)
                });
                write!(out, "arrange {owner:?} {:?}", update.streams)
            }
            CopyCommand::Token(token, _) => write!(out, "look up {}", row(&token.row)),
            CopyCommand::Adopt { put, delete } => {
                write!(
                    out,
                    "adopt {:?}, delete {delete:?}",
                    Vec::from_iter(put.iter().map(row))
                )
            }
            CopyCommand::DeleteIntention(id) => write!(out, "delete the absent {id:?}"),
            CopyCommand::BeginEpoch { first_index, .. } => {
                write!(out, "epoch from {first_index:?}")
            }
            CopyCommand::Configured { raft_id, primary } => write!(out, "{raft_id} has {primary}"),
        }
    }
}
