//! Limits the number of yamux streams, for the whole server and for each IP address. Yamux is the
//! protocol with which Consul's agents run many calls over one connection, each in its own stream.
//!
//! Invariant: each connection can open a few streams, whatever other connections hold.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of streams on all connections together. This is twice the number of blocking
/// queries that a server accepts.
const ALL_STREAMS_MAX: usize = 128 << 10;
/// The maximum number of streams from one IP address. Each blocking query occupies one stream.
pub const ADDRESS_STREAMS_MAX: usize = 16 << 10;
/// When the server or an address has reached its stream limit, each connection may still open this
/// many streams. That is enough to renew sessions and to run anti-entropy.
const SPARE_STREAMS_MAX: usize = 16;

pub struct StreamLimits {
    of_server: Arc<Semaphore>,
    /// For each client IP address, the semaphore that limits how many yamux streams the address may
    /// have open. The references are weak, so a semaphore is freed once no connection or stream
    /// uses it.
    of_addresses: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for StreamLimits {
    fn default() -> StreamLimits {
        let of_server = Arc::new(Semaphore::new(ALL_STREAMS_MAX));
        StreamLimits {
            of_server,
            of_addresses: Mutex::default(),
        }
    }
}

impl StreamLimits {
    /// Returns the stream limits for a new connection from `address`.
    pub fn of_connection(&self, address: IpAddr) -> ConnectionStreams {
        let mut by_address = self
            .of_addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        by_address.retain(|_, streams| streams.strong_count() > 0);
        let existing = by_address.get(&address).and_then(Weak::upgrade);
        let of_address = existing.unwrap_or_else(|| Semaphore::new(ADDRESS_STREAMS_MAX).into());
        by_address.insert(address, Arc::downgrade(&of_address));
        let spare = Arc::new(Semaphore::new(SPARE_STREAMS_MAX));
        ConnectionStreams {
            of_server: self.of_server.clone(),
            of_address,
            spare,
        }
    }
}

/// Limits the yamux streams of one connection.
///
/// A stream normally takes one permit from the server-wide limit `of_server`, and one from
/// `of_address`, the limit for the peer's IP address. If either is used up, the stream takes a
/// permit from `spare`, the connection's own small reserve.
pub struct ConnectionStreams {
    of_server: Arc<Semaphore>,
    of_address: Arc<Semaphore>,
    spare: Arc<Semaphore>,
}

impl ConnectionStreams {
    /// Admits a new stream. If the server or the peer's IP address has reached its stream limit,
    /// the connection may still open up to `SPARE_STREAMS_MAX` extra streams.
    ///
    /// # Errors
    /// Returns the limit that was reached, if those extra streams are all in use too.
    pub fn admit(&self) -> Result<StreamPermit, TooManyStreams> {
        let take = |streams: &Arc<Semaphore>| streams.clone().try_acquire_owned().ok();
        let refusal = match (take(&self.of_address), take(&self.of_server)) {
            (Some(of_address), Some(of_server)) => {
                return Ok(StreamPermit {
                    _of_address_or_spare: of_address,
                    _of_server: Some(of_server),
                });
            }
            (None, _) => TooManyStreams::OfAddress,
            (_, None) => TooManyStreams::OfServer,
        };
        let spare = take(&self.spare).ok_or(refusal)?;
        Ok(StreamPermit {
            _of_address_or_spare: spare,
            _of_server: None,
        })
    }
}

/// Permission to keep one yamux stream open. Dropping it makes room for another stream.
pub struct StreamPermit {
    _of_address_or_spare: OwnedSemaphorePermit,
    _of_server: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooManyStreams {
    #[error("its address has {ADDRESS_STREAMS_MAX} calls under way; use fewer blocking queries")]
    OfAddress,
    #[error("this server has {ALL_STREAMS_MAX} calls under way; add servers")]
    OfServer,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_takes_all_streams() {
        let limits = StreamLimits::default();
        let connect = |last| limits.of_connection([10, 0, 0, last].into());
        let fill = |streams: &ConnectionStreams| -> Vec<_> {
            std::iter::from_fn(|| streams.admit().ok()).collect()
        };
        let first = fill(&connect(1));
        let second = connect(1);
        assert_eq!(first.len(), ADDRESS_STREAMS_MAX + SPARE_STREAMS_MAX);
        let spare = fill(&second);
        assert_eq!(spare.len(), SPARE_STREAMS_MAX);
        assert_eq!(second.admit().err(), Some(TooManyStreams::OfAddress));

        let others: Vec<_> = (2..=8).map(|last| fill(&connect(last))).collect();
        assert!(others.iter().all(|streams| streams.len() == first.len()));
        let late = connect(9);
        let spare = fill(&late);
        assert_eq!(spare.len(), SPARE_STREAMS_MAX);
        assert_eq!(late.admit().err(), Some(TooManyStreams::OfServer));
        drop(first);
        assert!(late.admit().is_ok());
    }
}
