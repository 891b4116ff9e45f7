//! The properties of a world. Each seed leaves out some faults, so that rare combinations occur.

use std::time::Duration;

use crate::rng::{Rng, Stream};
use crate::workload::Scale;

/// The faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Writes to the catalog are lost for a while.
    WritesLost,
    /// The cluster refuses writes for a while.
    WritesRefused,
    /// Writes are applied for a while, but their answers are lost.
    AnswersLost,
    /// Writes are applied for a while after the agent has given up.
    WritesLate,
    /// Writes are slow for a while.
    WritesSlow,
    /// Reads of the catalog are slow for a while, and return old data.
    ReadsSlow,
    /// The process is killed. The page cache remains.
    Kill,
    /// The machine loses power.
    PowerLoss,
    /// The process dies after some more disk calls.
    KillAtCall,
    /// The machine loses power after some more disk calls.
    PowerLossAtCall,
    /// The agent stops normally.
    CleanStop,
    /// Reads fail for a while.
    ReadErrors,
    /// Writes of the disk fail for a while.
    WriteErrors,
    /// Syncs fail for a while.
    SyncFailures,
    /// The disk is full for a while.
    FullDisk,
    /// The disk is slow for a while.
    SlowDisk,
    /// The process is suspended for a while, and its clock continues.
    Pause,
    /// The machine is suspended with its monotonic clock.
    Suspend,
    /// The machine is suspended, the clock continues, and the machine reports the length.
    SuspendReported,
    /// The wall clock jumps forward or back.
    WallJump,
    /// The monotonic clock jumps forward.
    ClockGap,
}

/// Every fault.
pub const FAULTS: [Fault; 21] = [
    Fault::WritesLost,
    Fault::WritesRefused,
    Fault::AnswersLost,
    Fault::WritesLate,
    Fault::WritesSlow,
    Fault::ReadsSlow,
    Fault::Kill,
    Fault::PowerLoss,
    Fault::KillAtCall,
    Fault::PowerLossAtCall,
    Fault::CleanStop,
    Fault::ReadErrors,
    Fault::WriteErrors,
    Fault::SyncFailures,
    Fault::FullDisk,
    Fault::SlowDisk,
    Fault::Pause,
    Fault::Suspend,
    Fault::SuspendReported,
    Fault::WallJump,
    Fault::ClockGap,
];

/// The properties of a world.
#[derive(Clone, Debug)]
pub struct Setup {
    pub seed: u64,
    /// The simulated time.
    pub duration: Duration,
    pub clients: usize,
    /// The mean pause of a client between two operations.
    pub think: Duration,
    /// The mean time between two faults.
    pub fault_every: Duration,
    /// The mean time between two external writes.
    pub external_write_every: Duration,
    /// The length of a storm, which is the time with faults and requests before a calm.
    pub storm: Duration,
    pub faults: Vec<Fault>,
    /// True if the agent belongs to a server, which has its own service.
    pub server: bool,
    pub sync_interval: Duration,
    /// The approximate delay of a change that concerns only the output of a check.
    pub output_interval: Duration,
    /// The speed of the machine's clocks, in thousandths.
    pub clock_per_mille: u32,
}

/// Corrects the pauses of clients, in percent: results of probes count as operations too, and
/// clients are inactive during a calm.
const THINK_PERCENT: u32 = 42;

/// The minimum and maximum speed of clocks.
const CLOCK_PER_MILLE: (u32, u32) = (850, 1200);

impl Setup {
    /// Creates the properties for a seed.
    pub fn new(seed: u64, scale: Scale) -> Setup {
        let mut rng = Rng::new(seed, Stream::Setup);
        let clients = 2 + rng.place(5);
        let operations = u32::try_from(scale.operations.max(1)).unwrap_or(u32::MAX);
        let each = u32::try_from(clients).unwrap_or(1);
        let think = scale.duration / operations * each * THINK_PERCENT / 100;
        let mut faults: Vec<Fault> = FAULTS.into_iter().filter(|_| rng.chance(600)).collect();
        if faults.is_empty() {
            faults.push(Fault::Kill);
        }
        let (slow, fast) = CLOCK_PER_MILLE;
        let clock_per_mille = match rng.below(3) {
            0 => 1000,
            _ => slow + u32::try_from(rng.below(u64::from(fast - slow))).unwrap_or(0),
        };
        Setup {
            seed,
            duration: scale.duration,
            clients,
            think,
            fault_every: rng.between(Duration::from_secs(4), Duration::from_secs(30)),
            external_write_every: rng.between(Duration::from_secs(3), Duration::from_secs(30)),
            storm: rng.between(Duration::from_secs(120), Duration::from_secs(400)),
            faults,
            server: rng.chance(600),
            sync_interval: rng.between(Duration::from_secs(5), Duration::from_secs(20)),
            output_interval: match rng.below(4) {
                0 => Duration::ZERO,
                _ => rng.between(Duration::from_secs(2), Duration::from_secs(10)),
            },
            clock_per_mille,
        }
    }
}

/// A fault that lasts for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// The cluster mistreats writes.
    WriteBehavior,
    /// Reads of the catalog are slow.
    Reads,
    /// Calls of the disk fail.
    Errors,
    /// The disk is full.
    Full,
    /// The disk is slow.
    Slow,
}
