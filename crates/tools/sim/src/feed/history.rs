//! The log of the cluster, and the state after each of its entries.

use serde::Serialize;
use tribune_state::acl::{
    Access, AclCommand, AclKind, AclRow, AclSettings, Details, Grant, PolicyDetails, Resolver,
    Resource, Rule, TokenDetails,
};
use tribune_state::catalog::{CatalogCommand, CheckRow, Deregister, NodeRow, Register, ServiceRow};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::feed::FeedTopic;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::txn::{KvOp, TxnCommand, TxnOp};
use tribune_state::{Caller, Command, Entry, Index, LogIndex, Permissions, Stamp, Store, View};

use crate::rng::Rng;

/// The first may read everything. The others have policies that change, and are often equal.
pub const TOKENS: [&str; 3] = ["all", "one", "two"];
pub const SERVICES: [&str; 3] = ["web", "db", "cache"];
const NODES: [&str; 3] = ["n1", "n2", "N2"];
const KEYS: [&str; 5] = ["a/1", "a/2", "a/3", "a/secret", "b"];

pub struct History {
    pub entries: Vec<Entry>,
    store: Store,
    /// By the index, which is that in the log.
    states: Vec<View>,
    acl: Resolver,
}

pub fn resolver() -> Resolver {
    Resolver::new(AclSettings {
        is_enabled: true,
        denies_by_default: true,
        ..AclSettings::default()
    })
}

pub fn bytes(value: &impl Serialize) -> Vec<u8> {
    tribune_state::codec::append(value, Vec::new())
}

pub fn any_of<'a>(rng: &mut Rng, names: &[&'a str]) -> &'a str {
    names[rng.place(names.len())]
}

/// One that a view can have.
pub fn any_topic(rng: &mut Rng) -> FeedTopic {
    match rng.below(6) {
        0 => FeedTopic::Nodes,
        1 => FeedTopic::Prefix("a/".into()),
        2 => FeedTopic::Key(any_of(rng, &KEYS).into()),
        _ => FeedTopic::Service(any_of(rng, &SERVICES).into()),
    }
}

impl History {
    pub fn new() -> History {
        let store = Store::default();
        let mut history = History {
            entries: Vec::new(),
            states: vec![store.view()],
            store,
            acl: resolver(),
        };
        history.commit(Command::System(SystemCommand::ClusterId(uuid::Uuid::max())));
        for (number, secret) in TOKENS.into_iter().enumerate() {
            let link = Grant::Link {
                kind: AclKind::Policy,
                id: id(number),
                name: String::new(),
            };
            let token = TokenDetails {
                secret: secret.into(),
                grants: vec![link],
                ..TokenDetails::default()
            };
            for row in [
                policy(number, false),
                AclRow::new(&id(number + 9), Details::Token(token)),
            ] {
                history.commit(Command::Acl(AclCommand::BuiltIn(Box::new(row))));
            }
        }
        history
    }

    fn commit(&mut self, command: Command) {
        let entry = Entry {
            at: LogIndex(self.store.at().0 + 1),
            stamp: Stamp::default(),
            command,
        };
        self.store.apply(&entry);
        self.entries.push(entry);
        self.states.push(self.store.view());
    }

    pub fn newest(&self) -> Index {
        Index(self.store.at().0)
    }

    pub fn state(&self, index: Index) -> &View {
        &self.states[usize::try_from(index.0).unwrap_or_default()]
    }

    pub fn permissions(&self, index: Index, caller: &Caller) -> Permissions {
        self.acl
            .permissions(self.state(index), caller, || 0)
            .unwrap_or_default()
    }

    pub fn write(&mut self, rng: &mut Rng) {
        let set = |rng: &mut Rng, key: &str, bytes| {
            KvCommand::Set(KvSet {
                key: key.into(),
                value: vec![0; bytes].into(),
                flags: rng.any(),
            })
        };
        let any_key = |rng: &mut Rng| match (any_of(rng, &KEYS), rng.below(8)) {
            (_, 0) => KvCommand::DeleteTree("a/".into()),
            (key, 1) => KvCommand::Delete(key.into()),
            (key, _) => set(rng, key, 1),
        };
        let command = match rng.below(100) {
            0..2 | 94.. => {
                let row = policy(1 + rng.place(2), rng.chance(500));
                Command::Acl(AclCommand::Update(Box::new(row)))
            }
            // These fill the journal.
            2..4 => Command::Kv(set(rng, "large", 1 << 20)),
            4..6 => Command::System(SystemCommand::ReapOldest {
                through: self.newest(),
                most: 2,
            }),
            6..25 => Command::Kv(any_key(rng)),
            25..45 => {
                let ops = (0..3)
                    .map(|_| TxnOp::Kv(KvOp::Write(any_key(rng))))
                    .collect();
                Command::Txn(TxnCommand { ops })
            }
            45..58 => Command::Catalog(CatalogCommand::Deregister(Deregister {
                node: any_of(rng, &NODES).into(),
                service_id: rng.chance(800).then(|| format!("s{}", rng.below(3)).into()),
                check_id: None,
            })),
            _ => Command::Catalog(CatalogCommand::Register(Box::new(registration(rng)))),
        };
        self.commit(command);
    }
}

fn id(number: usize) -> String {
    format!("{:08}-1111-4111-8111-111111111111", number + 1)
}

fn policy(number: usize, is_narrow: bool) -> AclRow {
    let rule = |resource, name: &str, access| Rule {
        resource,
        is_prefix: true,
        name: name.into(),
        access,
    };
    let all =
        [Resource::Key, Resource::Service, Resource::Node].map(|it| rule(it, "", Access::Read));
    let hidden = [
        (Resource::Key, "a/secret"),
        (Resource::Service, "db"),
        (Resource::Node, "n1"),
    ];
    let hidden = hidden
        .into_iter()
        .filter(|_| is_narrow)
        .map(|(it, name)| rule(it, name, Access::Deny));
    let rules = all.into_iter().chain(hidden).collect();
    let details = PolicyDetails {
        text: String::new(),
        rules,
        datacenters: Vec::new(),
    };
    AclRow {
        name: format!("policy{number}"),
        ..AclRow::new(&id(number), Details::Policy(details))
    }
}

fn registration(rng: &mut Rng) -> Register {
    let id = format!("s{}", rng.below(3));
    let service = any_of(rng, &SERVICES).into();
    let service_id = if rng.chance(700) {
        id.clone()
    } else {
        String::new()
    };
    let check = CheckRow {
        id: format!("check {service_id}").into(),
        service_id: service_id.into(),
        status: any_of(rng, &["passing", "critical"]).into(),
        ..CheckRow::default()
    };
    let address = format!("10.0.0.{}", rng.below(2));
    Register {
        node: NodeRow {
            node: any_of(rng, &NODES).into(),
            address,
            ..NodeRow::default()
        },
        skip_node_update: rng.chance(800),
        service: Some(ServiceRow {
            id: id.into(),
            service,
            ..ServiceRow::default()
        }),
        checks: vec![check],
    }
}
