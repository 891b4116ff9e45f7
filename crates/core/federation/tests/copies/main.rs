//! Datacenters whose logs are always committed, driven by hand.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests count as tests"
)]

mod access;
mod contents;
mod earlier;
mod expiry;
mod intentions;
mod keys;
mod limits;
mod logins;
mod primary;
mod rollbacks;
mod tokens_that_copy;
mod writes;

use std::time::Duration;

use tribune_federation::{
    FederationStatus, FollowInput, FollowStep, Follower, Peer, ServerContext, Settings, promotion,
};
use tribune_state::acl::{
    AclCommand, AclKind, AclRow, AclSettings, AclTables, Details, Grant, TokenDetails,
};
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::level::{LEVEL_MAX, Level};
use tribune_state::replication::{
    ConflictKind, CopyQuery, CopyScope, Ownership, RowFamily, SourceChanges,
};
use tribune_state::{
    Body, Command, Entry, LogIndex, Origin, Outcome, Permissions, Query, Stamp, Store, View,
};
use uuid::Uuid;

#[derive(Clone)]
struct Datacenter {
    settings: Settings,
    store: Store,
    view: View,
    /// What the wall clock of its server shows.
    wall_ms: u64,
}

impl Datacenter {
    /// A primary. The number tells its cluster from others.
    fn new(name: &str, cluster: u64) -> Datacenter {
        Datacenter::at_level(name, cluster, LEVEL_MAX)
    }

    fn at_level(name: &str, cluster: u64, level: Level) -> Datacenter {
        let settings = Settings {
            datacenter: name.to_owned(),
            primary: name.to_owned(),
            has_acl: true,
            has_mesh: true,
            has_all_tokens: true,
            replication_token: "replication".into(),
            ..Settings::default()
        };
        let mut new = Datacenter {
            settings,
            store: Store::default(),
            view: Store::default().view(),
            wall_ms: 1,
        };
        new.write(Command::System(SystemCommand::ClusterId(
            Uuid::from_u64_pair(1, cluster),
        )));
        new.write(Command::System(SystemCommand::Level(level)));
        for command in AclCommand::missing(&AclTables::default(), &AclSettings::default(), "") {
            new.acl(command);
        }
        new
    }

    fn context(&self) -> ServerContext<'_> {
        let settings = &self.settings;
        let view = &self.view;
        let random = self.view.chain();
        ServerContext {
            settings,
            view,
            raft_id: 1,
            is_leader: true,
            now: Duration::ZERO,
            wall_ms: self.wall_ms,
            random,
        }
    }

    fn write(&mut self, command: Command) -> Outcome {
        self.write_of(None, command)
    }

    fn write_of(&mut self, origin: Option<Origin>, command: Command) -> Outcome {
        let at = LogIndex(self.store.at().0 + 1);
        // No two clusters begin in the same millisecond.
        let wall_ms = 1000 * self.view.system().cluster_id.as_u64_pair().1 + at.0;
        let stamp = Stamp {
            wall_ms,
            origin,
            ..Stamp::default()
        };
        let outcome = self.store.apply(&Entry { at, stamp, command }).outcome;
        self.view = self.store.view();
        outcome
    }

    fn write_all(&mut self, commands: Vec<Command>) {
        for command in commands {
            let outcome = self.write(command);
            assert!(
                !matches!(outcome, Outcome::Flag(false) | Outcome::Refused(_)),
                "{outcome:?}"
            );
        }
    }

    fn acl(&mut self, command: AclCommand) -> Outcome {
        self.write(Command::Acl(command))
    }

    fn create(&mut self, row: AclRow) {
        self.write_all(vec![Command::Acl(AclCommand::Create(row.into()))]);
    }

    fn describe(&mut self, row: AclRow, description: &str) {
        let row = AclRow {
            description: description.to_owned(),
            ..row
        };
        self.write_all(vec![Command::Acl(AclCommand::Update(row.into()))]);
    }

    fn revoke(&mut self, number: u8) -> Outcome {
        self.acl(AclCommand::Delete(AclKind::Token, id(number)))
    }

    fn has_token(&self, number: u8) -> bool {
        self.view.acl().get(AclKind::Token, &id(number)).is_some()
    }

    fn description(&self, kind: AclKind, number: u8) -> &str {
        &self.view.acl().get(kind, &id(number)).unwrap().description
    }

    fn set(&mut self, key: &str, value: &str) -> Outcome {
        let set = KvSet {
            key: key.into(),
            value: value.to_owned().into(),
            flags: 0,
        };
        self.write(Command::Kv(KvCommand::Set(set)))
    }

    fn obey(&mut self, primary: &str) {
        let primary = primary.to_owned();
        let is_taking_over = false;
        let ownership = Ownership {
            primary,
            is_taking_over,
            ..self.context().ownership()
        };
        self.write_all(vec![self.context().reconcile(ownership)]);
    }

    fn answer(&self, query: CopyQuery) -> Box<SourceChanges> {
        match self
            .view
            .body(&Query::Copies(query.into()), &Permissions::All)
        {
            Body::Copies(Some(changes)) => changes,
            other => panic!("{other:?}"),
        }
    }

    /// Follows a source until it has all of its changes.
    fn copy(&mut self, source: &Datacenter) {
        self.obey(source.context().name());
        for scope in self.context().sources().into_keys() {
            let mut follower = Follower::new(scope, source.context().name(), Duration::ZERO);
            let mut input = FollowInput::Woken;
            loop {
                input = match follower.step(self.context(), input) {
                    FollowStep::Ask(_, Some(_)) => break,
                    FollowStep::Ask(query, None) => {
                        FollowInput::Changes(Some(source.answer(query)))
                    }
                    FollowStep::Store(commands) => {
                        self.write_all(commands);
                        FollowInput::Stored(true)
                    }
                    other => panic!("{other:?} with {:?}", follower.status()),
                };
            }
        }
    }

    fn restore(&mut self, backup: &Datacenter) {
        let mut bytes = Vec::new();
        backup
            .view
            .backup_rows()
            .for_each(|row| row.put(&mut bytes));
        let id = self.view.chain();
        let length = bytes.len() as u64;
        let scope = RestoreScope::All(backup.view.index());
        let part = BackupCommand::Part {
            id,
            offset: 0,
            bytes: bytes.into(),
        };
        let finish = BackupCommand::Finish {
            id,
            bytes: length,
            scope,
        };
        self.write_all(vec![Command::Backup(part), Command::Backup(finish)]);
    }

    fn conflicts(&self) -> Vec<ConflictKind> {
        let of = |scope: CopyScope| {
            self.view
                .copies()
                .conflicts(&scope)
                .map(|(_, it)| it.kind)
                .collect::<Vec<_>>()
        };
        RowFamily::ALL
            .into_iter()
            .flat_map(|family| of(family.scope()))
            .collect()
    }

    fn peer(&self) -> Peer {
        Peer {
            name: self.context().name().to_owned(),
            status: Ok(FederationStatus::of(self.context()).unwrap()),
        }
    }
}

/// A primary with token 1 and role 2, and a datacenter that has copied them.
fn pair() -> (Datacenter, Datacenter) {
    let mut east = Datacenter::new("east", 1);
    let mut west = Datacenter::new("west", 2);
    east.create(token(1));
    east.create(role(2, "ops"));
    west.copy(&east);
    (east, west)
}

fn id(number: u8) -> String {
    Uuid::from_u128(0x100 + u128::from(number)).to_string()
}

fn token(number: u8) -> AclRow {
    let secret = id(number + 100).as_str().into();
    AclRow::new(
        &id(number),
        Details::Token(TokenDetails {
            secret,
            ..TokenDetails::default()
        }),
    )
}

fn token_with_policy(number: u8, policy: &str) -> AclRow {
    let link = Grant::Link {
        kind: AclKind::Policy,
        id: policy.to_owned(),
        name: String::new(),
    };
    let details = TokenDetails {
        grants: vec![link],
        ..token(number).token().unwrap().clone()
    };
    AclRow::new(&id(number), Details::Token(details))
}

fn promote(datacenter: &mut Datacenter) {
    let claim = promotion::claim(datacenter.context(), &[]);
    datacenter.write_all(vec![promotion::take_over(datacenter.context(), claim)]);
}

fn follow_claim_of(datacenter: &mut Datacenter, other: &Datacenter) {
    let follow = promotion::follow(datacenter.context(), other.context().claim().unwrap());
    datacenter.write_all(Vec::from_iter(follow));
}

fn local_token(number: u8) -> AclRow {
    let details = TokenDetails {
        is_local: true,
        ..token(number).token().unwrap().clone()
    };
    AclRow::new(&id(number), Details::Token(details))
}

fn role(number: u8, name: &str) -> AclRow {
    AclRow {
        name: name.to_owned(),
        ..AclRow::new(&id(number), Details::Role(Vec::new()))
    }
}
