//! The state of the servers: intentions, the resolvers of services, and tokens.

use std::sync::Arc;

use serde_json::{Value, json};
use tribune_mesh_model::{EntryRow, kind};
use tribune_mesh_rules::write::{self, EntryWrite, IntentionWrite};
use tribune_state::acl::{
    AclCommand, AclKind, AclRow, AclSettings, Denial, Details, Grant, Resolver, TokenDetails,
};
use tribune_state::config_entry::EntryQuery;
use tribune_state::{
    Body, Caller, Command, Entry, LogIndex, Permissions, Query, Secret, Stamp, Store, View,
};
use uuid::Uuid;

pub const DATACENTER: &str = "dc1";
/// Each resolver fails over to west, and then to north.
pub const WEST: &str = "west";
pub const NORTH: &str = "north";

pub struct Servers {
    store: Store,
    view: View,
    resolver: Resolver,
    last_token: u64,
}

#[derive(Clone)]
pub struct Token {
    accessor: String,
    pub secret: Caller,
}

impl Servers {
    pub fn new() -> Servers {
        let settings = AclSettings {
            is_enabled: true,
            denies_by_default: true,
            datacenter: DATACENTER.to_owned(),
            ..AclSettings::default()
        };
        let store = Store::default();
        Servers {
            view: store.view(),
            store,
            resolver: Resolver::new(settings),
            last_token: 0,
        }
    }

    pub fn permissions(&self, caller: &Caller) -> Result<Permissions, Denial> {
        self.resolver.permissions(&self.view, caller, || 0)
    }

    pub fn entries(&self, query: &EntryQuery, permissions: &Permissions) -> Vec<Arc<EntryRow>> {
        match self
            .view
            .body(&Query::Entries(query.clone().into()), permissions)
        {
            Body::Entries(rows) => rows,
            _ => Vec::new(),
        }
    }

    pub fn create_token(&mut self, grant: Grant) -> Token {
        self.last_token += 1;
        let [accessor, secret] =
            [1, 2].map(|group| Uuid::from_u64_pair(group, self.last_token).to_string());
        let details = TokenDetails {
            secret: secret.as_str().into(),
            grants: vec![grant],
            ..TokenDetails::default()
        };
        self.apply(Command::Acl(AclCommand::Create(
            AclRow::new(&accessor, Details::Token(details)).into(),
        )));
        Token {
            accessor,
            secret: secret.as_str().into(),
        }
    }

    pub fn delete_token(&mut self, token: &Token) {
        self.apply(Command::Acl(AclCommand::Delete(
            AclKind::Token,
            token.accessor.clone(),
        )));
    }

    /// Without a verdict, it deletes the intention.
    pub fn set_intention(&mut self, source: &str, destination: &str, allows: Option<bool>) {
        let mut sent = json!({ "SourceName": source, "DestinationName": destination });
        let write = match allows {
            Some(allows) => {
                sent["Action"] = Value::from(if allows { "allow" } else { "deny" });
                IntentionWrite::Put
            }
            None => IntentionWrite::Delete,
        };
        self.write(&EntryWrite::Intention(write, sent.to_string()));
    }

    /// This shows in the plans of the proxies that call the service.
    pub fn write_resolver(&mut self, service: &str, timeout_s: u64) {
        let timeout = format!("{timeout_s}s");
        let sent = json!({
            "Kind": kind::RESOLVER,
            "Name": service,
            "ConnectTimeout": timeout,
            "Failover": { "*": { "Datacenters": [WEST, NORTH] } },
        });
        self.write(&EntryWrite::Put {
            json: Secret::new(sent.to_string()),
            cas: None,
        });
    }

    fn write(&mut self, write: &EntryWrite) {
        let planned = write::plan(self.view.entries(), &Permissions::All, DATACENTER, write);
        assert!(planned.is_ok(), "{planned:?}");
        if let Ok(Some(command)) = planned {
            self.apply(Command::Entries(command.into()));
        }
    }

    fn apply(&mut self, command: Command) {
        let at = LogIndex(self.store.at().0 + 1);
        self.store.apply(&Entry {
            at,
            stamp: Stamp {
                wall_ms: 1,
                ..Stamp::default()
            },
            command,
        });
        self.view = self.store.view();
    }
}
