//! One datacenter: its state, its server's files and memory, and the certificates it has signed.

use std::sync::Arc;
use std::time::Duration;

use tribune_mesh_ca_rotation::holds::Countdown;
use tribune_sorted::SortedMap;
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::level::LEVEL_MAX;
use tribune_state::mesh_ca::{
    CaChange, CaRoot, ConnectCommand, MeshCa, SettingValue, SharedSettings,
};
use tribune_state::{Command, Entry, LogIndex, Stamp, Store, View};

pub const LEAF_TTL: &str = "LeafCertTTL";

pub struct Datacenter {
    pub name: &'static str,
    store: Store,
    pub view: View,
    /// The life of a certificate in the server's files.
    pub life_in_files: Duration,
    pub countdown: Countdown,
    /// The newest promotion that it has heard of.
    pub promotion: Promotion,
    pub outage: Option<Outage>,
    pub clock_ahead_until: Duration,
    /// Maps each signer and chain to the expiry of the last service certificate that uses them.
    pub service_leaves: SortedMap<LeafForm, Duration>,
    /// Maps each root's id to the expiry of the last client agent certificate below that root.
    pub agent_leaves: SortedMap<String, Duration>,
    pub backup: Option<View>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Promotion {
    pub term: u64,
    /// The place of the primary in the world.
    pub primary: usize,
}

/// A time in which the server reaches no other datacenter.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    pub since: Duration,
    pub until: Duration,
    /// True if the server has stopped. Otherwise it is only cut off, and signs for its services.
    pub is_down: bool,
}

/// What decides whether a service's certificate is accepted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeafForm {
    pub signer: String,
    pub chain: Vec<String>,
}

impl Datacenter {
    pub fn new(name: &'static str, root: CaRoot, life_in_files: Duration) -> Datacenter {
        let store = Store::default();
        let mut datacenter = Datacenter {
            name,
            view: store.view(),
            store,
            life_in_files,
            countdown: Countdown::default(),
            promotion: Promotion::default(),
            outage: None,
            clock_ahead_until: Duration::ZERO,
            service_leaves: SortedMap::new(),
            agent_leaves: SortedMap::new(),
            backup: None,
        };
        datacenter.apply([
            Command::System(SystemCommand::Level(LEVEL_MAX)),
            Command::Connect(ConnectCommand::InitialRoot(Box::new(root))),
        ]);
        datacenter
    }

    pub fn is_down(&self) -> bool {
        self.outage.is_some_and(|outage| outage.is_down)
    }

    #[expect(clippy::expect_used, reason = "a datacenter starts with a root")]
    pub fn own_root(&self) -> Arc<CaRoot> {
        self.view.connect().active().expect("a root").clone()
    }

    /// The life that the operator has set. In this world, the CA's `Config` is just its seconds.
    pub fn configured_life(&self) -> Option<Duration> {
        self.view
            .mesh_ca()
            .config
            .as_ref()?
            .expose()
            .parse()
            .ok()
            .map(Duration::from_secs)
    }

    pub fn service_life(&self) -> Duration {
        self.configured_life().unwrap_or(self.life_in_files)
    }

    pub fn shared_settings(&self) -> SharedSettings {
        let mut shared = SharedSettings::default();
        if let Some(life) = self.configured_life() {
            let json = life.as_secs().to_string();
            let value = SettingValue {
                normalized: json.clone(),
                json,
                is_from_files: false,
            };
            shared.values.insert(LEAF_TTL.to_owned(), value);
        }
        shared
    }

    pub fn change_ca(&mut self, ca: MeshCa, root: Option<CaRoot>) {
        let change = CaChange {
            checked_at: self.view.connect().index,
            ca,
            root,
        };
        self.apply([Command::Connect(ConnectCommand::Change(Box::new(change)))]);
    }

    pub fn apply(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            let at = LogIndex(self.store.at().0 + 1);
            let stamp = Stamp {
                wall_ms: 1,
                ..Stamp::default()
            };
            self.store.apply(&Entry { at, stamp, command });
            self.view = self.store.view();
        }
    }
}
