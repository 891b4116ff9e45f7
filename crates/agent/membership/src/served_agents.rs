//! The addresses of the Consul agents whose calls this server answers. `tribune migrate` reads them
//! to confirm that the agents have switched to Tribune's servers.
//!
//! Invariant: an address counts only while a connection is open on which a call has succeeded. So
//! the limit for connections also bounds this list.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tribune_sorted::SortedMap;

/// Counts, for each address, the open connections on which a Consul agent's call has succeeded.
#[derive(Clone, Debug, Default)]
pub struct ServedAgents(Arc<Mutex<SortedMap<IpAddr, usize>>>);

impl ServedAgents {
    /// Records that this server is answering the calls of the Consul agent at `address`. The
    /// address is listed in `addresses` at least until the returned guard is dropped.
    pub fn add(&self, address: IpAddr) -> ServedConnection {
        *self.counts().entry(address).or_default() += 1;
        ServedConnection {
            agents: self.clone(),
            address,
        }
    }

    pub fn addresses(&self) -> Vec<IpAddr> {
        self.counts().keys().copied().collect()
    }

    fn counts(&self) -> MutexGuard<'_, SortedMap<IpAddr, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard for a connection from a Consul agent on which this server has successfully answered an
/// RPC. While the guard lives, the agent counts as having switched to Tribune's servers.
#[derive(Debug)]
pub struct ServedConnection {
    agents: ServedAgents,
    address: IpAddr,
}

impl Drop for ServedConnection {
    fn drop(&mut self) {
        let mut counts = self.agents.counts();
        if let Some(count) = counts.remove(&self.address)
            && count > 1
        {
            counts.insert(self.address, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_listed_until_its_last_connection_ends() {
        let agents = ServedAgents::default();
        let address = IpAddr::from([10, 0, 0, 1]);
        let first = agents.add(address);
        let second = agents.add(address);
        drop(first);
        assert_eq!(agents.addresses(), [address]);
        drop(second);
        assert!(agents.addresses().is_empty());
    }
}
