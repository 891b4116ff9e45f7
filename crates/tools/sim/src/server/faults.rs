//! The kinds of fault. `nemesis`, `network` and `trouble` inject them.

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The process is killed. The page cache remains.
    Kill,
    /// The machine loses power.
    PowerLoss,
    /// The process dies after some more disk calls.
    KillAtCall,
    /// The machine loses power after some more disk calls.
    PowerLossAtCall,
    /// The server stops normally.
    CleanStop,
    /// The process is suspended for a while.
    Pause,
    /// Reads fail for a while.
    ReadErrors,
    /// Writes fail for a while.
    WriteErrors,
    /// Syncs fail for a while.
    SyncFailures,
    /// The disk is full for a while.
    FullDisk,
    /// The disk is slow for a while.
    SlowDisk,
    /// The wall clock jumps forward or back.
    WallJump,
    /// The monotonic clock jumps forward.
    ClockGap,
    /// The monotonic clock runs too fast or too slowly for a while.
    ClockRate,
    /// The disk completes almost nothing for a while.
    StalledDisk,
    /// All machines lose power, or all processes are killed.
    EndOfAll,
    /// The process is killed directly after it has voted for another server.
    KillAfterVote,
    /// The data of a server is deleted. It returns with an empty directory, or another server
    /// takes its place.
    LostData,
    /// A fault of the network.
    Network(NetworkFault),
}

/// The faults that can strike a server alone.
pub const FAULTS: [Fault; 13] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::KillAtCall,
    Fault::PowerLossAtCall,
    Fault::CleanStop,
    Fault::Pause,
    Fault::ReadErrors,
    Fault::WriteErrors,
    Fault::SyncFailures,
    Fault::FullDisk,
    Fault::SlowDisk,
    Fault::WallJump,
    Fault::ClockGap,
];

/// The faults of a cluster of several servers.
pub const CLUSTER_FAULTS: [Fault; 11] = [
    Fault::ClockRate,
    Fault::StalledDisk,
    Fault::EndOfAll,
    Fault::KillAfterVote,
    Fault::LostData,
    Fault::Network(NetworkFault::Split),
    Fault::Network(NetworkFault::OneWay),
    Fault::Network(NetworkFault::Link),
    Fault::Network(NetworkFault::IsolatedLeader),
    Fault::Network(NetworkFault::FlappingLeader),
    Fault::Network(NetworkFault::Bad),
];

/// A fault of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkFault {
    /// The machines are split into two groups.
    Split,
    /// The messages of one server are lost, or those to it.
    OneWay,
    /// Two servers cannot reach each other, but all others.
    Link,
    /// The leader cannot reach the others.
    IsolatedLeader,
    /// The same, again and again.
    FlappingLeader,
    /// Many messages are late, lost or repeated.
    Bad,
}

/// A fault that lasts for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// Calls of the disk fail.
    Errors,
    /// The disk is full.
    Full,
    /// The disk is slow.
    Slow,
    /// The monotonic clock has a wrong rate.
    ClockRate,
}

/// When a fault occurs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTiming {
    Anything,
    Snapshot,
    Batch,
    /// The server votes for another one.
    Vote,
}

/// The troubles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TroubleKind {
    /// The process hangs.
    Hangs,
    /// The machine loses its power, so that no connection ends.
    IsOff,
    /// The disk has no space left.
    FullDisk,
    /// The disk finishes nothing.
    StalledDisk,
    /// Nobody reaches the server.
    Isolated,
    /// Nobody gets what the server sends.
    Mute,
    /// Only another server does not get what it sends.
    CutLink,
    /// All servers share a storage system that is slow.
    AllDisksSlow,
    /// The disks of a majority, including the leader's, stall, so no write is committed.
    MostDisksStalled,
}

pub const TROUBLES: [TroubleKind; 9] = [
    TroubleKind::Hangs,
    TroubleKind::IsOff,
    TroubleKind::FullDisk,
    TroubleKind::StalledDisk,
    TroubleKind::Isolated,
    TroubleKind::Mute,
    TroubleKind::CutLink,
    TroubleKind::AllDisksSlow,
    TroubleKind::MostDisksStalled,
];

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process is killed. The page cache remains.
    Kill,
    /// The machine loses power.
    PowerLoss,
    /// The process stops normally.
    Clean,
}
