//! The decisions, on a real state with certificates that are only two names.

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

use std::time::Duration;

use tribune_mesh_ca_rotation::chains::{self, CROSS_SIGNATURES_MAX, LaggingDatacenters};
use tribune_mesh_ca_rotation::datacenters::{
    self, Enrollment, PrimaryReport, Reports, RootReport, WanDatacenters,
};
use tribune_mesh_ca_rotation::holds::{self, Countdown};
use tribune_mesh_ca_rotation::promotion::{Handover, SettingsConflict};
use tribune_mesh_ca_rotation::renewal::RootRenewal;
use tribune_mesh_ca_rotation::{
    CaContext, CertificateFacts, CertificateReader, change_ledger, retirement,
};
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::level::{LEVEL_ADDRESSES, LEVEL_EXPIRY, Level};
use tribune_state::mesh_ca::{
    CaChange, CaRoot, ConnectCommand, LeafKind, LedgerChange, MeshCa, SettingValue, SharedSettings,
    Trust,
};
use tribune_state::{Command, Entry, Index, LogIndex, Restore, Secret, Stamp, Store, View};

const YEAR_S: i64 = 365 * 86_400;

struct Names;

impl CertificateReader for Names {
    fn read(&self, pem: &str) -> Option<CertificateFacts> {
        let (subject, issuer) = pem.lines().next()?.split_once(" by ")?;
        Some(CertificateFacts {
            subject: subject.to_owned(),
            issuer: issuer.to_owned(),
            not_before_s: 0,
            not_after_s: YEAR_S,
        })
    }

    fn is_of_key(&self, _: &CaRoot, _: &str) -> bool {
        true
    }
}

fn certificate(subject: &str, issuer: &str) -> String {
    format!("{subject} by {issuer}\n-----END CERTIFICATE-----\n")
}

fn root(name: &str) -> CaRoot {
    CaRoot {
        id: name.to_owned(),
        name: String::new(),
        serial_number: 0,
        signing_key_id: String::new(),
        not_before_s: 0,
        not_after_s: YEAR_S,
        root_cert: certificate(name, name),
        signing_key: Secret::new(name.to_owned()),
        private_key_type: String::new(),
        private_key_bits: 0,
        active: true,
        create_index: Index(0),
        modify_index: Index(0),
    }
}

struct Datacenter {
    store: Store,
    view: View,
    service_life_s: u64,
    agent_life_s: u64,
    wall_s: i64,
    now: Duration,
    countdown: Countdown,
}

impl Datacenter {
    fn new(first_root: &str) -> Datacenter {
        Datacenter::at_level(first_root, LEVEL_EXPIRY)
    }

    fn at_level(first_root: &str, level: Level) -> Datacenter {
        let store = Store::default();
        let mut datacenter = Datacenter {
            view: store.view(),
            store,
            service_life_s: 10,
            agent_life_s: 10,
            wall_s: 1000,
            now: Duration::ZERO,
            countdown: Countdown::default(),
        };
        datacenter.apply([
            Command::System(SystemCommand::Level(level)),
            Command::Connect(ConnectCommand::InitialRoot(Box::new(root(first_root)))),
        ]);
        datacenter
    }

    fn context(&self) -> CaContext<'_> {
        CaContext {
            view: &self.view,
            reader: &Names,
            has_mesh: true,
            service_life: Duration::from_secs(self.service_life_s),
            agent_life: Duration::from_secs(self.agent_life_s),
            now_s: self.wall_s,
        }
    }

    /// The state goes through a snapshot after each entry.
    fn apply(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            let at = LogIndex(self.store.at().0 + 1);
            self.store.apply(&Entry {
                at,
                stamp: Stamp::default(),
                command,
            });
            let mut bytes = Vec::new();
            self.store
                .view()
                .records()
                .for_each(|record| record.put(&mut bytes));
            let mut restart = Restore::default();
            restart.load(&bytes).unwrap();
            self.store = restart.finish().unwrap();
            self.view = self.store.view();
        }
    }

    fn change(&mut self, ca: MeshCa, root: Option<CaRoot>) {
        let change = CaChange {
            checked_at: self.view.connect().index,
            ca,
            root,
        };
        self.apply([Command::Connect(ConnectCommand::Change(Box::new(change)))]);
    }

    fn rotate(&mut self, name: &str) -> Result<(), LaggingDatacenters> {
        let signature = certificate(name, &self.view.connect().active().unwrap().id);
        let cross_signed =
            chains::plan_rotation(self.context(), &WanDatacenters::default(), signature)?;
        self.change(
            MeshCa {
                cross_signed,
                ..self.view.mesh_ca().clone()
            },
            Some(root(name)),
        );
        Ok(())
    }

    fn follow(&mut self, primary: &Datacenter) {
        let theirs = primary.view.trust();
        let signer = certificate("sec-own", &theirs.active().unwrap().id);
        let chain = chains::chain_for_intermediate(self.context(), signer, &theirs);
        let primary = Some(Trust {
            roots: theirs.roots,
            chain,
        });
        self.change(
            MeshCa {
                primary,
                ..self.view.mesh_ca().clone()
            },
            None,
        );
    }

    fn sign(&mut self, kind: LeafKind) {
        self.apply(holds::before_signing(self.context(), kind));
    }

    fn meet(&mut self, name: &str) {
        let wan = WanDatacenters {
            alive: [name.to_owned()].into(),
            all: [name.to_owned()].into(),
        };
        self.apply(Enrollment::default().step(self.context(), &wan));
    }

    /// Runs the leader's task for a while, with the same reports each time.
    fn lead(&mut self, seconds: u64, reports: &Reports) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let mut countdown = std::mem::take(&mut self.countdown);
            self.apply(countdown.step(self.context(), self.now));
            self.countdown = countdown;
            self.apply(datacenters::writes_to_confirm(self.context(), reports));
            self.apply(
                retirement::decide(self.context(), &WanDatacenters::default(), reports).commands,
            );
        }
    }

    fn lead_alone(&mut self, seconds: u64) {
        self.lead(seconds, &Reports::new());
    }

    fn report_as(&self, name: &str) -> Reports {
        [(name.to_owned(), RootReport::of(self.context()))].into()
    }

    fn restore(&mut self, backup: &View) {
        let mut rows = Vec::new();
        backup.backup_rows().for_each(|row| row.put(&mut rows));
        let id = self.store.at().0;
        let scope = RestoreScope::All(backup.index());
        let finish = BackupCommand::Finish {
            id,
            bytes: rows.len() as u64,
            scope,
        };
        let part = BackupCommand::Part {
            id,
            offset: 0,
            bytes: rows.into(),
        };
        self.apply([part, finish].map(Command::Backup));
    }

    fn roots(&self) -> Vec<&str> {
        self.view
            .connect()
            .roots()
            .iter()
            .map(|root| root.id.as_str())
            .collect()
    }
}

#[test]
fn a_root_stays_for_twice_the_life_of_a_certificate_whatever_the_wall_clock_says() {
    let mut east = Datacenter::new("a");
    east.sign(LeafKind::Service);
    east.lead_alone(100);
    east.rotate("b").unwrap();
    east.wall_s += 100 * YEAR_S;
    east.lead_alone(20);
    assert_eq!(east.roots(), ["a", "b"]);
    east.lead_alone(15);
    assert_eq!(east.roots(), ["b"]);
    assert!(east.view.trust().chain.is_empty());
}

#[test]
fn a_shorter_life_does_not_release_the_root_of_earlier_certificates() {
    for kind in [LeafKind::Service, LeafKind::Agent] {
        let mut east = Datacenter::new("a");
        east.service_life_s = 100;
        east.agent_life_s = 100;
        east.sign(kind);
        east.service_life_s = 10;
        east.agent_life_s = 10;
        east.rotate("b").unwrap();
        east.lead_alone(200);
        assert_eq!(east.roots(), ["a", "b"], "{kind:?}");
        east.lead_alone(30);
        assert_eq!(east.roots(), ["b"], "{kind:?}");
    }
}

#[test]
fn a_steady_ca_writes_only_before_its_first_signature() {
    let mut east = Datacenter::new("a");
    east.sign(LeafKind::Service);
    let written = east.store.at();
    east.lead_alone(100);
    east.sign(LeafKind::Service);
    assert_eq!(east.store.at(), written);
}

#[test]
fn a_root_stays_while_another_datacenter_has_longer_certificates() {
    let mut east = Datacenter::new("a");
    let mut west = Datacenter::new("w");
    west.service_life_s = 100;
    west.follow(&east);
    west.sign(LeafKind::Service);
    east.meet("west");
    east.rotate("b").unwrap();
    west.follow(&east);
    west.lead_alone(150);
    east.lead(150, &west.report_as("west"));
    assert_eq!(east.roots(), ["a", "b"]);
    west.lead_alone(80);
    east.lead(1, &west.report_as("west"));
    assert_eq!(east.roots(), ["b"]);
}

#[test]
fn a_silent_datacenter_keeps_old_roots_until_it_is_removed() {
    let mut east = Datacenter::new("a");
    east.meet("west");
    east.rotate("b").unwrap();
    assert!(retirement::awaited_datacenters(east.context(), &WanDatacenters::default()).is_empty());
    east.lead_alone(100);
    assert_eq!(
        retirement::awaited_datacenters(east.context(), &WanDatacenters::default()),
        ["west"]
    );
    assert_eq!(
        retirement::decide(east.context(), &WanDatacenters::default(), &Reports::new()).silent,
        ["west"]
    );
    assert_eq!(east.roots(), ["a", "b"]);
    east.apply([change_ledger(LedgerChange::RemoveDatacenter(
        "west".to_owned(),
    ))]);
    east.lead_alone(1);
    assert_eq!(east.roots(), ["b"]);
}

#[test]
fn a_failed_datacenter_is_listed_until_it_is_removed_even_if_a_signature_comes_first() {
    let mut east = Datacenter::new("a");
    east.sign(LeafKind::Service);
    let mut wan = WanDatacenters {
        all: ["west".to_owned()].into(),
        ..WanDatacenters::default()
    };
    let mut enrollment = Enrollment::default();
    east.apply(enrollment.step(east.context(), &wan));
    east.rotate("b").unwrap();
    east.lead_alone(100);
    assert_eq!(enrollment.step(east.context(), &wan), []);
    assert_eq!(east.roots(), ["a", "b"]);
    east.apply([change_ledger(LedgerChange::RemoveDatacenter(
        "west".to_owned(),
    ))]);
    east.apply(enrollment.step(east.context(), &wan));
    east.lead_alone(1);
    assert_eq!(east.roots(), ["b"]);
    wan.alive.insert("west".to_owned());
    assert_eq!(
        enrollment.step(east.context(), &wan).len(),
        1,
        "it has joined again"
    );
}

#[test]
fn a_restore_forgets_no_datacenter() {
    let mut east = Datacenter::new("a");
    east.rotate("b").unwrap();
    let backup = east.view.clone();
    east.meet("west");
    east.restore(&backup);
    east.lead_alone(100);
    assert_eq!(east.roots(), ["a", "b"]);
}

#[test]
fn a_rebuilt_primary_holds_the_restored_roots_and_waits_for_the_datacenters_of_its_pool() {
    let mut lost = Datacenter::new("a");
    lost.rotate("b").unwrap();
    let mut rebuilt = Datacenter::new("x");
    rebuilt.sign(LeafKind::Agent);
    rebuilt.restore(&lost.view);
    rebuilt.lead_alone(15);
    assert_eq!(rebuilt.roots(), ["a", "b"]);
    let wan = WanDatacenters {
        all: ["west".to_owned()].into(),
        ..WanDatacenters::default()
    };
    rebuilt.apply(Enrollment::default().step(rebuilt.context(), &wan));
    rebuilt.lead_alone(100);
    assert_eq!(rebuilt.roots(), ["a", "b"]);
}

#[test]
fn a_datacenter_with_a_mesh_of_its_own_keeps_no_root() {
    let mut east = Datacenter::new("a");
    east.meet("other");
    east.rotate("b").unwrap();
    east.lead(40, &Datacenter::new("x").report_as("other"));
    assert_eq!(east.roots(), ["b"]);
}

#[test]
fn no_root_is_retired_until_all_servers_have_the_ledger() {
    let mut east = Datacenter::at_level("a", LEVEL_ADDRESSES);
    east.sign(LeafKind::Service);
    east.change(
        MeshCa {
            earlier_leaves_end_s: 1200,
            ..MeshCa::default()
        },
        Some(root("b")),
    );
    east.lead_alone(100);
    east.apply([Command::System(SystemCommand::Level(LEVEL_EXPIRY))]);
    east.lead_alone(200);
    assert_eq!(
        east.roots(),
        ["a", "b"],
        "the earlier version has recorded longer certificates"
    );
    east.lead_alone(30);
    assert_eq!(east.roots(), ["b"]);
}

#[test]
fn a_clock_that_is_years_behind_does_not_prolong_the_first_hold() {
    let mut east = Datacenter::new("a");
    let new = CaRoot {
        not_before_s: 940,
        ..root("b")
    };
    east.change(
        MeshCa {
            earlier_leaves_end_s: 1200,
            ..MeshCa::default()
        },
        Some(new),
    );
    east.wall_s -= 10 * YEAR_S;
    east.lead_alone(200);
    assert_eq!(east.roots(), ["a", "b"]);
    east.lead_alone(30);
    assert_eq!(east.roots(), ["b"]);
}

#[test]
fn a_rotation_is_refused_once_its_chain_would_not_reach_a_silent_datacenter() {
    let mut east = Datacenter::new("a");
    let mut west = Datacenter::new("w");
    west.follow(&east);
    east.lead(1, &west.report_as("west"));
    for number in 0..CROSS_SIGNATURES_MAX {
        east.rotate(&format!("b{number}")).unwrap();
        assert_eq!(
            east.view.trust().chain.last(),
            Some(&certificate("b0", "a"))
        );
    }
    assert_eq!(
        east.rotate("c"),
        Err(LaggingDatacenters(vec!["west".to_owned()]))
    );
    west.follow(&east);
    east.lead(1, &west.report_as("west"));
    east.rotate("c").unwrap();
    assert_eq!(east.view.trust().chain.len(), CROSS_SIGNATURES_MAX);
}

#[test]
fn a_promoted_root_is_used_by_others_and_replaced_only_when_all_have_it() {
    let mut west = Datacenter::new("a");
    let mut south = Datacenter::new("s");
    south.follow(&west);
    let cross_signed = certificate("sec-west", "a");
    west.change(
        MeshCa {
            cross_signed,
            ..MeshCa::default()
        },
        Some(root("sec-west")),
    );
    west.meet("east");
    let report = RootReport::of(west.context());
    let received = PrimaryReport {
        primary: "west",
        secondary: "south",
        report: &report,
    };
    let refusal = chains::check_new_key(south.context(), received);
    assert_eq!(refusal, Err(LaggingDatacenters(vec!["east".to_owned()])));
    let kept = chains::reusable_chain(south.context(), &west.view.trust(), true);
    assert_eq!(kept, Some(vec![certificate("sec-own", "a")]));
    assert_eq!(
        chains::reusable_chain(south.context(), &west.view.trust(), false),
        None
    );
    assert_eq!(
        west.rotate("b"),
        Err(LaggingDatacenters(vec!["east".to_owned()]))
    );
}

#[test]
fn a_restore_keeps_the_later_roots_of_the_same_ca_and_none_of_another() {
    let mut east = Datacenter::new("a");
    let backup = east.view.clone();
    east.rotate("b").unwrap();
    east.lead_alone(40);
    east.restore(&backup);
    assert_eq!(east.roots(), ["b", "a"]);
    assert_eq!(east.view.connect().active().unwrap().id, "a");
    east.lead_alone(40);
    assert_eq!(east.roots(), ["a"]);
    east.restore(&Datacenter::new("x").view);
    assert_eq!(east.roots(), ["x"]);
    east.restore(&backup);
    assert_eq!(east.roots(), ["a"]);
}

#[test]
fn a_date_alone_replaces_a_root_only_after_a_week() {
    let mut east = Datacenter::new("a");
    let mut renewal = RootRenewal::default();
    let looks = [
        (0, YEAR_S),
        (6, YEAR_S),
        (7, 0),
        (8, YEAR_S),
        (14, YEAR_S),
        (15, YEAR_S),
    ];
    let verdicts = looks.map(|(day, wall_s)| {
        east.wall_s = wall_s;
        renewal.is_due(east.context(), Duration::from_hours(24 * day))
    });
    assert_eq!(verdicts, [false, false, false, false, false, true]);
}

#[test]
fn a_root_is_replaced_at_once_when_the_cluster_has_run_for_half_of_its_life() {
    let mut east = Datacenter::new("a");
    east.wall_s = YEAR_S * 6 / 10;
    assert!(!RootRenewal::default().is_due(east.context(), Duration::ZERO));

    let at = LogIndex(east.store.at().0 + 1);
    let stamp = Stamp {
        wall_ms: east.wall_s.unsigned_abs() * 1000,
        ..Stamp::default()
    };
    let command = Command::System(SystemCommand::Barrier);
    east.store.apply(&Entry { at, stamp, command });
    east.view = east.store.view();
    assert!(RootRenewal::default().is_due(east.context(), Duration::ZERO));
}

#[test]
fn a_secondary_asks_again_for_a_certificate_that_is_not_valid_yet() {
    let primary_trust = Datacenter::new("a").view.trust();
    let mut west = Datacenter::new("w");
    let held = Trust {
        chain: vec![certificate("sec-1", "a")],
        ..primary_trust.clone()
    };
    west.change(
        MeshCa {
            primary: Some(held),
            ..MeshCa::default()
        },
        None,
    );
    assert!(!chains::has_early_signer(west.context(), &primary_trust));

    west.wall_s = -1;
    assert!(chains::has_early_signer(west.context(), &primary_trust));
}

fn root_ttl(text: &str, is_from_files: bool) -> SharedSettings {
    let value = SettingValue {
        json: text.to_owned(),
        normalized: text.to_owned(),
        is_from_files,
    };
    SharedSettings {
        values: [("RootCertTTL".to_owned(), value)].into(),
        ..Default::default()
    }
}

#[test]
fn a_promotion_takes_over_a_setting_or_names_the_conflict() {
    let cases = [
        (root_ttl("1h", false), SharedSettings::default(), 1, 0),
        (root_ttl("1h", false), root_ttl("2h", true), 1, 0),
        (root_ttl("1h", false), root_ttl("1h", false), 0, 0),
        (root_ttl("1h", false), root_ttl("2h", false), 0, 1),
        (root_ttl("1h", true), root_ttl("1h", true), 0, 0),
        (root_ttl("1h", true), root_ttl("2h", true), 0, 1),
    ];
    for (primary, promoted, inherited, conflicts) in cases {
        let handover = Handover {
            primary: &primary,
            promoted: &promoted,
        };
        assert_eq!(handover.inherited().len(), inherited, "{handover:?}");
        assert_eq!(handover.conflicts().len(), conflicts, "{handover:?}");
    }
}

#[test]
fn a_promotion_does_not_replace_the_operators_key_or_root() {
    let plain = SharedSettings::default();
    let with_key = SharedSettings {
        has_own_key: true,
        ..plain.clone()
    };
    let with_root = SharedSettings {
        has_own_root: true,
        ..with_key.clone()
    };
    let conflicts = |primary, promoted| Handover { primary, promoted }.conflicts();
    assert_eq!(conflicts(&with_key, &plain), [SettingsConflict::OwnKey]);
    assert_eq!(conflicts(&with_key, &with_key), []);
    assert_eq!(
        conflicts(&with_root, &with_key),
        [SettingsConflict::OwnRoot]
    );
    assert_eq!(conflicts(&plain, &with_root), [SettingsConflict::OwnRoot]);
}
