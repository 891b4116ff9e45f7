//! A store that restarts after each entry, with short forms for keys and their permissions.

use tribune_state::acl::{self, Access, AclSettings, NamedRules, Resolver, Resource, TokenRules};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::kv::{KvCommand, KvRow, KvSet};
use tribune_state::level::LEVEL_HISTORY;
use tribune_state::query::{self, TypedQuery};
use tribune_state::{
    Command, Entry, Index, Key, LogIndex, Outcome, Permissions, Query, Source, Stamp, Store,
};

use crate::support::restored;

/// A store that restarts after each entry.
#[derive(Default)]
pub struct Cluster {
    pub store: Store,
    /// The time between two entries.
    pub pause_ms: u64,
    pub permissions: Permissions,
}

impl Cluster {
    pub fn new() -> Cluster {
        let mut cluster = Cluster {
            pause_ms: 1000,
            ..Cluster::default()
        };
        cluster.run(Command::System(SystemCommand::Level(LEVEL_HISTORY)));
        cluster
    }

    pub fn run(&mut self, command: Command) -> Outcome {
        let at = LogIndex(self.store.at().0 + 1);
        let wall_ms = self.store.stamp_ms() + self.pause_ms;
        let reason = format!("entry {}", at.0);
        let source = Source::Client([10, 0, 0, 1].into());
        let stamp = Stamp {
            wall_ms,
            source,
            reason,
            ..Stamp::default()
        };
        let outcome = self.store.apply(&Entry { at, stamp, command }).outcome;
        self.store = restored(&self.store);
        outcome
    }

    pub fn set(&mut self, key: &str, value: &str) -> Index {
        self.run(Command::Kv(set(key, value)));
        self.store.view().index()
    }

    pub fn read<T: Clone>(&self, typed: TypedQuery<T, Query>) -> T {
        (typed.rows)(&self.store.view().body(&typed.query, &self.permissions))
            .unwrap()
            .clone()
    }

    pub fn keys(&self) -> String {
        text(&self.read(query::kv_list(Key::default())))
    }

    pub fn may_write(&self, command: Command) -> bool {
        acl::admit(&self.store.view(), &self.permissions, &command).is_ok()
    }
}

pub fn text(rows: &[std::sync::Arc<KvRow>]) -> String {
    let pairs = rows.iter().map(|row| [row.key(), row.value()].join(&b'='));
    String::from_utf8(Vec::from_iter(pairs).join(&b' ')).unwrap()
}

/// These accesses to prefixes of keys, and no others.
pub fn permissions(prefixes: &[(&str, Access)]) -> Permissions {
    let rule = |&(name, access): &(&str, Access)| acl::Rule {
        resource: Resource::Key,
        is_prefix: true,
        name: name.into(),
        access,
    };
    let policy = NamedRules {
        name: "p".into(),
        rules: prefixes.iter().map(rule).collect(),
    };
    let rules = TokenRules {
        policies: vec![policy],
        ..TokenRules::none(false)
    };
    Resolver::new(AclSettings::default()).compile(&"token".into(), rules)
}

pub fn set(key: &str, value: &str) -> KvCommand {
    KvCommand::Set(KvSet {
        key: key.into(),
        value: value.to_owned().into(),
        flags: 0,
    })
}
