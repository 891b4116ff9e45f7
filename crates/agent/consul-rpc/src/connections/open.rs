//! Counts the open connections from Consul's agents, and enforces their limits.
//!
//! Invariant: gRPC connections are counted apart from all others. Most of them are idle, and they
//! must not take the place of a connection that an agent needs for its calls.

use std::collections::HashMap;
use std::net::IpAddr;

use tribune_rpc::ConsulProtocol;

/// The maximum number of connections from Consul's agents to one server. Further agents must use
/// another server.
const CONSUL_CONNECTIONS_MAX: usize = 8192;

#[derive(Default)]
pub(super) struct OpenConnections {
    grpc: ConnectionCounts,
    others: ConnectionCounts,
}

impl OpenConnections {
    /// Returns the counts to which a connection with this protocol belongs.
    pub fn of(&mut self, protocol: ConsulProtocol) -> &mut ConnectionCounts {
        match protocol {
            ConsulProtocol::Grpc { .. } => &mut self.grpc,
            _ => &mut self.others,
        }
    }
}

#[derive(Default)]
pub(super) struct ConnectionCounts {
    total: usize,
    by_address: HashMap<IpAddr, u32>,
}

impl ConnectionCounts {
    /// Counts a new connection. An `address_max` of 0 sets no limit for the address.
    ///
    /// # Errors
    /// Returns the reason to refuse the connection, if it would exceed a limit.
    pub fn add(&mut self, address: IpAddr, address_max: u32) -> Result<(), String> {
        let total = self.total;
        if total >= CONSUL_CONNECTIONS_MAX {
            return Err(format!(
                "this server has {total} such connections; add servers"
            ));
        }
        let from_address = self.by_address.entry(address).or_default();
        if address_max > 0 && *from_address >= address_max {
            return Err(format!(
                "its address has {address_max} connections; raise limits.rpc_max_conns_per_client"
            ));
        }
        *from_address += 1;
        self.total += 1;
        Ok(())
    }

    /// Subtracts a connection that `add` has counted, and forgets an address that has none left.
    pub fn remove(&mut self, address: IpAddr) {
        self.total -= 1;
        let from_address = self.by_address.remove(&address).unwrap_or_default();
        if from_address > 1 {
            self.by_address.insert(address, from_address - 1);
        }
    }
}
