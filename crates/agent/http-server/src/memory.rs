//! Memory budgets that clients share. One address may hold only a part of a budget. When a budget
//! is used up, the slowest client loses its reservation. Clients above the minimum speed never do.
//! Invariant: a dropped [`Reservation`] frees its memory.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tribune_base::client_slots::counted_address;

/// The shortest time over which a client's speed is measured, so that a lost packet or a busy
/// machine does not make a client slow.
pub const SPEED_TIME_MIN: Duration = Duration::from_millis(500);

/// The minimum speed in bytes per second. Slower clients lose their memory if others need it. Every
/// network between servers has half a megabit.
pub const SPEED_BYTES_MIN: u64 = 64 << 10;

/// One address may hold half of a budget, or more with a single reservation.
const CLIENT_PART: usize = 2;

/// The progress of a connection: its transferred bytes, and whether it must give up its memory.
#[derive(Debug)]
pub struct Transfer {
    /// The address whose share the memory counts for.
    pub client: IpAddr,
    port: u16,
    moved_bytes: AtomicU64,
    requests: AtomicU64,
    in_request: AtomicBool,
    awaits_answer: AtomicBool,
    gives_way: AtomicBool,
    waker: AtomicWaker,
}

impl Transfer {
    pub fn new(client: IpAddr) -> Transfer {
        Transfer {
            client,
            port: 0,
            moved_bytes: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            in_request: AtomicBool::new(false),
            awaits_answer: AtomicBool::new(false),
            gives_way: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        }
    }

    /// The same for a client at this port.
    pub fn of(client: SocketAddr) -> Transfer {
        Transfer {
            port: client.port(),
            ..Transfer::new(client.ip())
        }
    }

    /// The client's address with its port, for the log.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.client, self.port)
    }

    /// Bytes were read from the client, or written to it.
    pub fn moved(&self, bytes: usize) {
        self.moved_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The head of a request is complete, and its handler starts.
    pub fn request_begins(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.in_request.store(true, Ordering::Relaxed);
    }

    /// The request is answered. The next bytes belong to another head.
    pub fn request_ends(&self) {
        self.in_request.store(false, Ordering::Relaxed);
    }

    /// True from the end of a head until its request is answered.
    pub fn is_in_request(&self) -> bool {
        self.in_request.load(Ordering::Relaxed)
    }

    /// Whether a client that closes its side now still gets its answer.
    pub fn set_awaits_answer(&self, awaits_answer: bool) {
        self.awaits_answer.store(awaits_answer, Ordering::Relaxed);
    }

    pub fn awaits_answer(&self) -> bool {
        self.awaits_answer.load(Ordering::Relaxed)
    }

    /// The number of requests so far.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Ready once the client must give up its memory: it is too slow, and others need the memory.
    pub fn poll_gives_way(&self, context: &Context<'_>) -> Poll<()> {
        self.waker.register(context.waker());
        if self.gives_way.load(Ordering::Acquire) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// The same as a future.
    pub async fn gives_way(&self) {
        poll_fn(|context| self.poll_gives_way(context)).await;
    }

    fn give_way(&self) {
        self.gives_way.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// A number of bytes that clients share.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: usize,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct State {
    held_bytes: usize,
    clients: HashMap<IpAddr, usize>,
    holdings: BTreeMap<u64, Holding>,
    next: u64,
}

/// The memory of one reservation.
#[derive(Debug)]
struct Holding {
    client: IpAddr,
    bytes: usize,
    /// None while the server works: the client then cannot free the memory.
    transfer: Option<Arc<Transfer>>,
    measured_at: Instant,
    measured_bytes: u64,
    /// Bytes per second; None until it was measured.
    speed: Option<u64>,
}

/// Reserved memory of a budget. Dropping it frees the memory.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    transfer: Arc<Transfer>,
    number: u64,
}

impl MemoryBudget {
    pub fn held_bytes(&self) -> usize {
        self.lock().held_bytes
    }

    /// True if no reservation exists, and nothing is left of earlier ones.
    pub fn is_unused(&self) -> bool {
        let state = self.lock();
        state.held_bytes == 0 && state.clients.is_empty() && state.holdings.is_empty()
    }

    pub fn new(bytes_max: usize) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            bytes_max,
            state: Mutex::default(),
            freed: Notify::new(),
        })
    }

    /// An empty reservation.
    pub fn reservation(self: &Arc<Self>, transfer: &Arc<Transfer>) -> Reservation {
        let mut state = self.lock();
        let number = state.next;
        state.next += 1;
        let holding = Holding {
            client: counted_address(transfer.client),
            bytes: 0,
            transfer: Some(transfer.clone()),
            measured_at: Instant::now(),
            measured_bytes: transfer.moved_bytes.load(Ordering::Relaxed),
            speed: None,
        };
        state.holdings.insert(number, holding);
        Reservation {
            budget: self.clone(),
            transfer: transfer.clone(),
            number,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Grows to at least `bytes`, and takes memory from slow clients if necessary. False if there
    /// is no memory, or if this client has lost its own.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        self.budget
            .lock()
            .grow(self.number, bytes, self.budget.bytes_max)
    }

    /// Grows beyond the budget. False if any other reservation holds a part of it.
    #[must_use]
    pub fn grow_alone_to(&mut self, bytes: usize) -> bool {
        let mut state = self.budget.lock();
        let own = state
            .holdings
            .get(&self.number)
            .map(|holding| holding.bytes);
        own == Some(state.held_bytes) && state.grow(self.number, bytes, usize::MAX)
    }

    /// The same as [`Reservation::grow_to`], but waits up to `time_max` for others to finish.
    #[must_use]
    pub async fn grow_to_within(&mut self, bytes: usize, time_max: Duration) -> bool {
        let budget = self.budget.clone();
        let deadline = Instant::now() + time_max;
        loop {
            // Register before the attempt, so that no release in between is missed.
            let mut freed = pin!(budget.freed.notified());
            freed.as_mut().enable();
            if self.grow_to(bytes) {
                return true;
            }
            let now = Instant::now();
            if now >= deadline {
                return false;
            }
            // Try again even without a release: a client may be too slow by then.
            let _ = timeout_at(deadline.min(now + SPEED_TIME_MIN), freed).await;
        }
    }

    /// The client has sent everything: now only the server can free the memory.
    pub fn client_is_done(&self) {
        if let Some(holding) = self.budget.lock().holdings.get_mut(&self.number) {
            holding.transfer = None;
        }
    }

    /// The server has made its answer of `bytes`: now the client determines how long they are in
    /// memory. They count even above the budget, because they exist.
    pub fn server_is_done(&mut self, bytes: usize) {
        self.budget
            .lock()
            .replace(self.number, bytes, &self.transfer);
        self.budget.freed.notify_waiters();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.lock().release(self.number);
        self.budget.freed.notify_waiters();
    }
}

/// A body that keeps its memory until the last reader drops it.
pub fn held(body: impl AsRef<[u8]> + Send + 'static, memory: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Held {
        body,
        _memory: memory,
    })
}

struct Held<B, M> {
    body: B,
    _memory: M,
}

impl<B: AsRef<[u8]>, M> AsRef<[u8]> for Held<B, M> {
    fn as_ref(&self) -> &[u8] {
        self.body.as_ref()
    }
}

impl State {
    fn grow(&mut self, number: u64, bytes: usize, bytes_max: usize) -> bool {
        let Some(holding) = self.holdings.get(&number) else {
            return false;
        };
        let client = holding.client;
        let held = holding.bytes;
        let Some(more) = bytes.checked_sub(held).filter(|more| *more > 0) else {
            return true;
        };
        loop {
            let client_bytes = self.clients.get(&client).copied().unwrap_or_default();
            let client_is_full =
                client_bytes != held && client_bytes + more > bytes_max / CLIENT_PART;
            if !client_is_full && self.held_bytes + more <= bytes_max {
                break;
            }
            // If only this address has too much, take memory from its own connections.
            let among = client_is_full.then_some(client);
            let Some(slowest) = self.slowest(number, among) else {
                return false;
            };
            if let Some(transfer) = self.release(slowest) {
                transfer.give_way();
            }
        }
        self.held_bytes += more;
        *self.clients.entry(client).or_default() += more;
        if let Some(holding) = self.holdings.get_mut(&number) {
            if held == 0 {
                // The time that a client waited for memory does not count for its speed.
                holding.measure_from_now();
            }
            holding.bytes += more;
        }
        true
    }

    fn replace(&mut self, number: u64, bytes: usize, transfer: &Arc<Transfer>) {
        let Some(holding) = self.holdings.get_mut(&number) else {
            return;
        };
        let client_bytes = self.clients.entry(holding.client).or_default();
        *client_bytes = (*client_bytes - holding.bytes) + bytes;
        self.held_bytes = (self.held_bytes - holding.bytes) + bytes;
        holding.bytes = bytes;
        holding.transfer = Some(transfer.clone());
        holding.measure_from_now();
    }

    /// The slowest of the clients that are too slow, optionally only of one address.
    fn slowest(&mut self, besides: u64, among: Option<IpAddr>) -> Option<u64> {
        let now = Instant::now();
        self.holdings
            .iter_mut()
            .filter(|(number, holding)| **number != besides && holding.bytes > 0)
            .filter(|(_, holding)| among.is_none_or(|client| client == holding.client))
            .filter_map(|(number, holding)| Some((holding.speed(now)?, *number)))
            .filter(|(speed, _)| *speed < SPEED_BYTES_MIN)
            .min()
            .map(|(_, number)| number)
    }

    fn release(&mut self, number: u64) -> Option<Arc<Transfer>> {
        let holding = self.holdings.remove(&number)?;
        self.held_bytes -= holding.bytes;
        if let Some(client_bytes) = self.clients.get_mut(&holding.client) {
            *client_bytes -= holding.bytes;
            if *client_bytes == 0 {
                self.clients.remove(&holding.client);
            }
        }
        holding.transfer
    }
}

impl Holding {
    fn measure_from_now(&mut self) {
        self.measured_at = Instant::now();
        let moved = |transfer: &Arc<Transfer>| transfer.moved_bytes.load(Ordering::Relaxed);
        self.measured_bytes = self.transfer.as_ref().map_or(0, moved);
        self.speed = None;
    }

    /// The bytes per second of its client. None if unknown, or while the server works.
    fn speed(&mut self, now: Instant) -> Option<u64> {
        let moved_bytes = self.transfer.as_ref()?.moved_bytes.load(Ordering::Relaxed);
        let time = now.saturating_duration_since(self.measured_at);
        if time >= SPEED_TIME_MIN {
            let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let moved = moved_bytes.saturating_sub(self.measured_bytes);
            self.speed = Some(moved.saturating_mul(1000) / time_ms);
            self.measured_at = now;
            self.measured_bytes = moved_bytes;
        }
        self.speed
    }
}
