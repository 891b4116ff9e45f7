//! Chooses local ports for a command that starts an agent of its own.
//!
//! The agent opens these ports some time after they are chosen. Binding port 0 and releasing it is
//! not enough, because the system can give that port to another program in the meantime. So a
//! command claims a block of ports that the system never assigns, by listening on the first of
//! them.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use tribune_os::net::sockets::listen_at;

/// The ports to divide into blocks. They lie below 32768, where Linux and macOS by default never
/// assign a port automatically.
const PORTS: Range<u16> = 12_700..14_700;
/// A command reserves consecutive local ports in blocks of this size. The `demo` command needs the
/// most ports, and uses about half a block.
const BLOCK_SIZE: u16 = 40;

/// Consecutive ports on 127.0.0.1 that no other command chooses while this value exists.
pub struct PortBlock {
    /// Listens on the first port of this range of ports, which tells other `tribune` commands that
    /// the whole range is taken.
    _claim: TcpListener,
    first: u16,
    remaining: Range<u16>,
}

impl PortBlock {
    /// Reserves a block of `BLOCK_SIZE` consecutive local ports, choosing the first block that no
    /// other command has reserved.
    ///
    /// # Errors
    /// If all blocks are in use, or this process cannot listen.
    pub fn claim() -> io::Result<PortBlock> {
        for first in PORTS.step_by(BLOCK_SIZE.into()) {
            match listen_at((Ipv4Addr::LOCALHOST, first)) {
                Ok(claim) => {
                    let remaining = first + 1..first + BLOCK_SIZE;
                    return Ok(PortBlock {
                        _claim: claim,
                        first,
                        remaining,
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(too_few_ports(PORTS))
    }

    /// Returns the next port of this reserved range that is free for both TCP and UDP.
    ///
    /// # Errors
    /// If the range has no free port left.
    pub fn take(&mut self) -> io::Result<u16> {
        let port = self.remaining.find(|port| is_free(*port));
        port.ok_or_else(|| too_few_ports(self.first..self.remaining.end))
    }
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    listen_at(address).is_ok() && UdpSocket::bind(address).is_ok()
}

fn too_few_ports(ports: Range<u16>) -> io::Error {
    let message = format!(
        "too few ports from {} to {} are free",
        ports.start,
        ports.end - 1
    );
    io::Error::new(io::ErrorKind::AddrInUse, message)
}
