//! Memory budgets that HTTP clients share. A request takes a `Reservation` from a `MemoryBudget`,
//! and grows it as needed. One client address may hold only a part of a budget.
//!
//! When a budget is used up, the slowest client *gives way*: its reservation is revoked, and its
//! `Transfer` wakes the connection's task, which aborts the request. Clients above the minimum
//! speed never give way.
//!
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

/// The shortest time over which a client's transfer speed is measured. Over a shorter time, one
/// lost packet or a busy machine could make a fast client look slow.
pub const SPEED_TIME_MIN: Duration = Duration::from_millis(500);

/// The minimum transfer speed, in bytes per second. If memory runs short, a slower client's request
/// is aborted to free the memory reserved for it. This is half a megabit per second, which any
/// network between servers provides.
pub const SPEED_BYTES_MIN: u64 = 64 << 10;

/// The reservations of one client address may hold at most `1 / CLIENT_SHARE_DIVISOR` of a budget,
/// unless a single reservation needs more.
const CLIENT_SHARE_DIVISOR: usize = 2;

/// The progress of one HTTP connection: its requests, and the transferred bytes from which the
/// client's speed is computed. If the server runs short of memory and this client is too slow, the
/// server uses this type to make the connection abort its request.
#[derive(Debug)]
pub struct Transfer {
    /// The client's address. All connections from one address together may reserve only a part of a
    /// memory budget.
    pub client: IpAddr,
    /// The client's port, or 0 if it is unknown.
    port: u16,
    /// The number of bytes that were read from the client or written to it.
    moved_bytes: AtomicU64,
    requests: AtomicU64,
    in_request: AtomicBool,
    /// True if the running request is dropped as soon as the client half-closes the connection.
    cancels_on_half_close: AtomicBool,
    /// True while a response body is being streamed, after its handler has returned.
    is_streaming: AtomicBool,
    /// True once a `MemoryBudget` has taken back the memory that this connection had reserved,
    /// because the client was too slow. The request must then be aborted.
    is_revoked: AtomicBool,
    /// Wakes the connection's task when `is_revoked` becomes true.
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
            cancels_on_half_close: AtomicBool::new(false),
            is_streaming: AtomicBool::new(false),
            is_revoked: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        }
    }

    /// Like `new`, but also records the client's port, so that logs can show it.
    pub fn of(client: SocketAddr) -> Transfer {
        Transfer {
            port: client.port(),
            ..Transfer::new(client.ip())
        }
    }

    /// Returns the client's IP address and port.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.client, self.port)
    }

    /// Records that `bytes` bytes were read from the client or written to it.
    pub fn moved(&self, bytes: usize) {
        self.moved_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records that a request's headers have arrived, and that its handler starts.
    pub fn request_begins(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.in_request.store(true, Ordering::Relaxed);
    }

    /// Records that the request has been answered, so that further bytes belong to the next one.
    pub fn request_ends(&self) {
        self.in_request.store(false, Ordering::Relaxed);
        self.cancels_on_half_close.store(false, Ordering::Relaxed);
    }

    /// Returns true from the end of a request's headers until the request is answered.
    pub fn is_in_request(&self) -> bool {
        self.in_request.load(Ordering::Relaxed)
    }

    /// Lets the client cancel the running request by closing its sending side, which is how it ends
    /// a blocking query. Any other request still gets its response after such a half-close.
    pub fn cancel_on_half_close(&self) {
        self.cancels_on_half_close.store(true, Ordering::Relaxed);
    }

    pub(crate) fn cancels_on_half_close(&self) -> bool {
        self.cancels_on_half_close.load(Ordering::Relaxed)
    }

    pub(crate) fn set_streaming(&self, is_streaming: bool) {
        self.is_streaming.store(is_streaming, Ordering::Relaxed);
    }

    /// Returns true while a handler runs, or the body of its response is streamed.
    pub(crate) fn is_responding(&self) -> bool {
        self.is_in_request() || self.is_streaming.load(Ordering::Relaxed)
    }

    /// Returns how many requests this connection has started.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Returns `Ready` once this connection must abort its request to free the memory that it has
    /// reserved. That happens if the client sends or reads too slowly while other requests need the
    /// memory.
    pub fn poll_gives_way(&self, context: &Context<'_>) -> Poll<()> {
        self.waker.register(context.waker());
        if self.is_revoked.load(Ordering::Acquire) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Waits until this connection's memory reservation is revoked because the client is too slow.
    pub async fn gives_way(&self) {
        poll_fn(|context| self.poll_gives_way(context)).await;
    }

    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        self.waker.wake();
    }
}

/// A limited amount of memory from which all clients make reservations.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: usize,
    state: Mutex<State>,
    /// Wakes the reservations that wait to grow, whenever memory may have become free.
    freed: Notify,
}

/// The accounts of a memory budget. `held_bytes` and `clients` are sums over `holdings`, which
/// `grow`, `resize` and `release` keep up to date.
#[derive(Debug, Default)]
struct State {
    held_bytes: usize,
    /// How many bytes of the budget are reserved for each client address.
    clients: HashMap<IpAddr, usize>,
    /// The record of each `Reservation` in this memory budget, keyed by `Reservation::id`.
    holdings: BTreeMap<u64, Holding>,
    next_id: u64,
}

/// A memory budget's record of one `Reservation`: its size, and the speed of its client.
#[derive(Debug)]
struct Holding {
    client: IpAddr,
    bytes: usize,
    /// The client's connection, whose speed is measured. This is `None` while the client is only
    /// waiting for the server. The client is not to blame for that delay, so its reservation cannot
    /// be revoked then.
    transfer: Option<Arc<Transfer>>,
    /// When the current measurement of the client's transfer speed began.
    measuring_since: Instant,
    /// The connection's `moved_bytes` at `measuring_since`.
    moved_bytes_at_start: u64,
    /// The client's speed in bytes per second, or `None` until it has been measured.
    speed: Option<u64>,
}

/// Memory that is reserved in a budget. Dropping the reservation frees the memory.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    transfer: Arc<Transfer>,
    id: u64,
}

impl MemoryBudget {
    pub fn held_bytes(&self) -> usize {
        self.lock().held_bytes
    }

    /// Returns true if no reservation exists, and all counters of reserved bytes have been cleared.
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

    /// Creates a reservation of zero bytes for a connection, which can then grow.
    pub fn reservation(self: &Arc<Self>, transfer: &Arc<Transfer>) -> Reservation {
        let mut state = self.lock();
        let id = state.next_id;
        state.next_id += 1;
        let holding = Holding {
            client: counted_address(transfer.client),
            bytes: 0,
            transfer: Some(transfer.clone()),
            measuring_since: Instant::now(),
            moved_bytes_at_start: transfer.moved_bytes.load(Ordering::Relaxed),
            speed: None,
        };
        state.holdings.insert(id, holding);
        Reservation {
            budget: self.clone(),
            transfer: transfer.clone(),
            id,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Grows the reservation to at least `bytes`. If the budget is full, this revokes the
    /// reservations of clients that are too slow, which aborts their requests. Returns false if
    /// there is still not enough memory, or if this reservation has itself been revoked.
    #[must_use]
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        self.budget
            .lock()
            .grow(self.id, bytes, self.budget.bytes_max)
    }

    /// Grows the reservation to `bytes`, even beyond the budget's limit, provided that no other
    /// reservation holds any memory. Otherwise, leaves it unchanged and returns false.
    #[must_use]
    pub fn grow_alone_to(&mut self, bytes: usize) -> bool {
        let mut state = self.budget.lock();
        let own_bytes = state.holdings.get(&self.id).map(|holding| holding.bytes);
        let is_only_holder = own_bytes == Some(state.held_bytes);
        if !is_only_holder {
            return false;
        }
        let no_limit = usize::MAX;
        state.grow(self.id, bytes, no_limit)
    }

    /// Grows the reservation like [`Reservation::grow_to`], but waits up to `time_max` for other
    /// reservations to free their memory. The wait ends early if this reservation is revoked.
    #[must_use]
    pub async fn grow_to_within(&mut self, bytes: usize, time_max: Duration) -> bool {
        // The wait is boxed, because it is rare and would enlarge the future of every request.
        Box::pin(self.wait_for_room(bytes, time_max)).await
    }

    async fn wait_for_room(&mut self, bytes: usize, time_max: Duration) -> bool {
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
            if now >= deadline || self.transfer.is_revoked.load(Ordering::Acquire) {
                return false;
            }
            // Retry after a while even if no memory is freed. By then, another client may have been
            // measured as too slow, so that its reservation can be revoked.
            let _ = timeout_at(deadline.min(now + SPEED_TIME_MIN), freed).await;
        }
    }

    /// Records that the client has finished sending its request body or reading its response. After
    /// this call, the reservation cannot be revoked because of a slow client.
    pub fn client_is_done(&self) {
        if let Some(holding) = self.budget.lock().holdings.get_mut(&self.id) {
            holding.transfer = None;
        }
    }

    /// Records that the response is built, and sets the reserved memory to its size, `bytes`. This
    /// may exceed the budget, because the response is already in memory.
    ///
    /// The memory stays reserved until the client has read the response. If the client reads too
    /// slowly while other requests need the memory, its request is aborted.
    pub fn server_is_done(&mut self, bytes: usize) {
        self.budget.lock().resize(self.id, bytes, &self.transfer);
        self.budget.freed.notify_waiters();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.lock().release(self.id);
        self.budget.freed.notify_waiters();
    }
}

/// Wraps a body so that the guard `memory` lives until the last clone of the body is dropped.
pub fn held(body: impl AsRef<[u8]> + Send + 'static, memory: impl Send + 'static) -> Bytes {
    Bytes::from_owner(GuardedBody {
        body,
        _memory: memory,
    })
}

struct GuardedBody<B, M> {
    body: B,
    _memory: M,
}

impl<B: AsRef<[u8]>, M> AsRef<[u8]> for GuardedBody<B, M> {
    fn as_ref(&self) -> &[u8] {
        self.body.as_ref()
    }
}

impl State {
    /// Grows the reservation `id` to `bytes`. If the budget is full, revokes the reservations of
    /// slow clients to make room. Returns false if there is still not enough room.
    fn grow(&mut self, id: u64, bytes: usize, bytes_max: usize) -> bool {
        let Some(holding) = self.holdings.get(&id) else {
            return false;
        };
        let client = holding.client;
        let own_bytes = holding.bytes;
        if bytes <= own_bytes {
            return true;
        }
        let added_bytes = bytes - own_bytes;

        // Revoke the reservations of the slowest clients, one at a time, until there is room.
        loop {
            let client_is_full = self.exceeds_share(client, own_bytes, added_bytes, bytes_max);
            if !client_is_full && self.held_bytes + added_bytes <= bytes_max {
                break;
            }
            // If this client is over its own memory limit, revoke only its own reservations,
            // because aborting other clients would not help.
            let only_client = client_is_full.then_some(client);
            let Some(slowest) = self.slowest(id, only_client) else {
                return false;
            };
            if let Some(transfer) = self.release(slowest) {
                transfer.revoke();
            }
        }

        self.held_bytes += added_bytes;
        *self.clients.entry(client).or_default() += added_bytes;
        if let Some(holding) = self.holdings.get_mut(&id) {
            if own_bytes == 0 {
                // Start measuring the client's transfer speed only now, so that the time spent
                // waiting for memory does not make the client look slow.
                holding.measure_from_now();
            }
            holding.bytes += added_bytes;
        }
        true
    }

    /// Returns true if `client` would exceed its share of the budget `bytes_max` by growing a
    /// reservation of `own_bytes` by `added_bytes`. The share does not limit a client's only
    /// reservation, because a single large body might otherwise not fit at all.
    fn exceeds_share(
        &self,
        client: IpAddr,
        own_bytes: usize,
        added_bytes: usize,
        bytes_max: usize,
    ) -> bool {
        let client_bytes = self.clients.get(&client).copied().unwrap_or_default();
        let has_other_reservations = client_bytes != own_bytes;
        has_other_reservations && client_bytes + added_bytes > bytes_max / CLIENT_SHARE_DIVISOR
    }

    /// Sets the size of the reservation `id` to `bytes`, even if that exceeds the memory budget.
    /// Also starts to measure how fast the client reads its response on the connection `transfer`.
    fn resize(&mut self, id: u64, bytes: usize, transfer: &Arc<Transfer>) {
        let Some(holding) = self.holdings.get_mut(&id) else {
            return;
        };
        let client_bytes = self.clients.entry(holding.client).or_default();
        *client_bytes = (*client_bytes - holding.bytes) + bytes;
        self.held_bytes = (self.held_bytes - holding.bytes) + bytes;
        holding.bytes = bytes;
        holding.transfer = Some(transfer.clone());
        holding.measure_from_now();
    }

    /// Chooses a memory reservation to revoke, and returns its id. It picks the one whose client
    /// transfers data most slowly, if that speed is below `SPEED_BYTES_MIN`.
    ///
    /// The reservation `except` is never chosen. With `only_client`, only the reservations of that
    /// address are considered.
    fn slowest(&mut self, except: u64, only_client: Option<IpAddr>) -> Option<u64> {
        let now = Instant::now();
        let mut slowest_id = None;
        let mut slowest_speed = SPEED_BYTES_MIN;
        for (&id, holding) in &mut self.holdings {
            if id == except || holding.bytes == 0 {
                continue;
            }
            if only_client.is_some_and(|client| client != holding.client) {
                continue;
            }
            let Some(speed) = holding.update_speed(now) else {
                continue;
            };
            if speed < slowest_speed {
                slowest_speed = speed;
                slowest_id = Some(id);
            }
        }
        slowest_id
    }

    /// Removes the reservation `id`, which returns its bytes to the memory budget.
    ///
    /// Returns the client's connection if the client is still sending or reading. To revoke the
    /// reservation, the caller must abort the request on that connection, so that the memory is
    /// really freed.
    fn release(&mut self, id: u64) -> Option<Arc<Transfer>> {
        let holding = self.holdings.remove(&id)?;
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
        self.measuring_since = Instant::now();
        let moved = |transfer: &Arc<Transfer>| transfer.moved_bytes.load(Ordering::Relaxed);
        self.moved_bytes_at_start = self.transfer.as_ref().map_or(0, moved);
        self.speed = None;
    }

    /// Updates and returns how fast the client is sending or reading, in bytes per second.
    ///
    /// Returns `None` if the speed has not been measured yet, or if the client is only waiting for
    /// the server.
    fn update_speed(&mut self, now: Instant) -> Option<u64> {
        let moved_bytes = self.transfer.as_ref()?.moved_bytes.load(Ordering::Relaxed);
        let time = now.saturating_duration_since(self.measuring_since);
        if time >= SPEED_TIME_MIN {
            let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
            let new_bytes = moved_bytes.saturating_sub(self.moved_bytes_at_start);
            self.speed = Some(new_bytes.saturating_mul(1000) / time_ms);
            self.measuring_since = now;
            self.moved_bytes_at_start = moved_bytes;
        }
        self.speed
    }
}
