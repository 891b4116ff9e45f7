//! The random generators of a world. Each part has its own, so that a change in one part does not
//! change the random choices of the others.

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use tribune_storage::crash_disk::{CrashDisk, TestRng};

/// A random generator.
#[derive(Clone, Debug)]
pub struct Rng(ChaCha8Rng);

/// The parts of a world with their own generator.
#[derive(Clone, Copy, Debug)]
#[repr(u64)]
pub enum Stream {
    /// The properties of the world, such as its faults and the number of clients.
    Setup,
    /// The requests of clients.
    Clients,
    /// The faults and their times.
    Nemesis,
    /// The effects of faults on the disk.
    Disk,
    /// The duration of operations.
    Latency,
    /// The seeds of processes.
    Process,
    /// The behaviour of the targets of an agent's checks.
    Targets,
    /// The writes of others to an agent's catalog.
    ExternalWriters,
    /// The delays and losses of messages between servers.
    Network,
    /// The client agents and the gossip pool.
    Gossip,
}

/// The distance between the streams of two servers.
const SERVER_STREAMS: u64 = 1000;

impl Rng {
    /// The generator for one part of a world.
    pub fn new(seed: u64, stream: Stream) -> Rng {
        Rng::of_server(seed, stream, 0)
    }

    /// The generator for one part of a server.
    pub fn of_server(seed: u64, stream: Stream, server: usize) -> Rng {
        let mut stream_rng = ChaCha8Rng::seed_from_u64(seed);
        stream_rng.set_stream(stream as u64 + SERVER_STREAMS * server as u64);
        Rng(stream_rng)
    }

    /// The empty disk of a machine, with a generator of its own.
    pub fn disk(seed: u64, machine: usize) -> CrashDisk {
        CrashDisk::new(TestRng(Rng::of_server(seed, Stream::Disk, machine).0))
    }

    /// Any number.
    pub fn any(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// The seed of another generator.
    pub fn seed(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        self.0.fill_bytes(&mut seed);
        seed
    }

    /// A number below `end`; 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        if end == 0 { 0 } else { self.0.next_u64() % end }
    }

    /// The same as [`Rng::below`] for positions.
    pub fn place(&mut self, end: usize) -> usize {
        usize::try_from(self.below(end as u64)).unwrap_or(0)
    }

    /// True with this probability, in thousandths.
    pub fn chance(&mut self, per_mille: u32) -> bool {
        self.below(1000) < u64::from(per_mille)
    }

    /// A time from `low` up to `high`.
    pub fn between(&mut self, low: Duration, high: Duration) -> Duration {
        let span = high.saturating_sub(low).as_micros();
        low + Duration::from_micros(self.below(u64::try_from(span).unwrap_or(u64::MAX)))
    }

    /// A time with about this mean. Some are much longer.
    pub fn around(&mut self, mean: Duration) -> Duration {
        // Scales of 1/4, 1/2, 1, 2 and 4 times the mean, weighted so that the average is the mean.
        let scale = match self.below(16) {
            0..4 => 4,
            4..8 => 8,
            8..13 => 16,
            13..15 => 32,
            _ => 64,
        };
        let top = mean * scale / 8;
        self.between(Duration::ZERO, top)
    }

    /// A random element.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        from.get(self.place(from.len()))
    }
}
