//! The kinds of fault, and those that one world has.

use tribune_sorted::SortedSet;
use tribune_state::Store;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    LinkLost,
    OneWayLink,
    SlowLink,
    ConnectionReset,
    DatacenterLost,
    NewLeader,
    ManyElections,
    ServerRestart,
    DatacenterRestart,
    Promotion,
    ForcedPromotion,
    PromotionAfterLoss,
    PrimaryConfigured,
    OwnBackup,
    OtherBackup,
    BackupWithoutLineage,
    Wipe,
    Recovery,
    Rollback,
    TokenReplicationToggled,
    ReplicationTokenDeleted,
    Settlement,
}

pub const FAULTS: [(Fault, &str); 22] = [
    (Fault::LinkLost, "link lost"),
    (Fault::OneWayLink, "one-way link"),
    (Fault::SlowLink, "slow link"),
    (Fault::ConnectionReset, "connection reset"),
    (Fault::DatacenterLost, "datacenter lost"),
    (Fault::NewLeader, "new leader"),
    (Fault::ManyElections, "many elections"),
    (Fault::ServerRestart, "server restarted"),
    (Fault::DatacenterRestart, "datacenter restarted"),
    (Fault::Promotion, "promotion"),
    (Fault::ForcedPromotion, "promotion: forced"),
    (Fault::PromotionAfterLoss, "promotion: after a loss"),
    (Fault::PrimaryConfigured, "promotion: by configuration"),
    (Fault::OwnBackup, "restore"),
    (Fault::OtherBackup, "restore: of another datacenter"),
    (Fault::BackupWithoutLineage, "restore: without lineage"),
    (Fault::Wipe, "datacenter without data"),
    (Fault::Recovery, "recovery from one server"),
    (Fault::Rollback, "disks rolled back"),
    (Fault::TokenReplicationToggled, "token replication toggled"),
    (Fault::ReplicationTokenDeleted, "replication token deleted"),
    (Fault::Settlement, "settlement"),
];

/// The faults of one world, and what they need.
#[derive(Default)]
pub struct Nemesis {
    /// Each seed leaves out some faults.
    pub absent: SortedSet<Fault>,
    /// Earlier states of each datacenter, for backups, recoveries and rollbacks.
    pub earlier: [Vec<Store>; 3],
}
