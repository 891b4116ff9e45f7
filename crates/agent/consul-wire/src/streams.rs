//! Counts the streams of all connections.
//! Invariant: each connection can open a few streams, whatever other connections hold.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most streams of all connections: twice the blocking queries that a server accepts.
const ALL_STREAMS_MAX: usize = 128 << 10;
/// The most of those for the agents of one address. Each blocking query has one.
pub const ADDRESS_STREAMS_MAX: usize = 16 << 10;
/// Beyond both limits, a connection has this many: enough to renew sessions and to sync.
const SPARE_STREAMS_MAX: usize = 16;

pub struct StreamLimits {
    of_server: Arc<Semaphore>,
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
    /// The limits of a new connection.
    pub fn of_connection(&self, address: IpAddr) -> ConnectionStreams {
        let mut known = self
            .of_addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, streams| streams.strong_count() > 0);
        let of_address = known.get(&address).and_then(Weak::upgrade);
        let of_address = of_address.unwrap_or_else(|| Semaphore::new(ADDRESS_STREAMS_MAX).into());
        known.insert(address, Arc::downgrade(&of_address));
        let spare = Arc::new(Semaphore::new(SPARE_STREAMS_MAX));
        ConnectionStreams {
            of_server: self.of_server.clone(),
            of_address,
            spare,
        }
    }
}

pub struct ConnectionStreams {
    of_server: Arc<Semaphore>,
    of_address: Arc<Semaphore>,
    spare: Arc<Semaphore>,
}

impl ConnectionStreams {
    /// # Errors
    /// Which limit the stream exceeds.
    pub fn admit(&self) -> Result<StreamPermit, TooManyStreams> {
        let take = |streams: &Arc<Semaphore>| streams.clone().try_acquire_owned().ok();
        let refusal = match (take(&self.of_address), take(&self.of_server)) {
            (Some(own), shared @ Some(_)) => {
                return Ok(StreamPermit {
                    _own: own,
                    _shared: shared,
                });
            }
            (None, _) => TooManyStreams::OfAddress,
            (_, None) => TooManyStreams::OfServer,
        };
        take(&self.spare)
            .map(|own| StreamPermit {
                _own: own,
                _shared: None,
            })
            .ok_or(refusal)
    }
}

/// Counts one stream until it is dropped.
pub struct StreamPermit {
    _own: OwnedSemaphorePermit,
    _shared: Option<OwnedSemaphorePermit>,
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
