//! The ports that `demo` and `migrate plan` choose for their own agents.

use std::collections::BTreeSet;
use std::iter;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use tribune_cli_base::ports::PortBlock;

/// The lowest port that Linux gives to a socket which names none. macOS starts higher.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

fn all_ports(block: &mut PortBlock) -> BTreeSet<u16> {
    iter::from_fn(|| block.take().ok()).collect()
}

#[test]
fn neither_the_system_nor_another_command_chooses_the_same_ports() {
    let mut first = PortBlock::claim().unwrap();
    let mut second = PortBlock::claim().unwrap();
    let first_ports = all_ports(&mut first);
    let second_ports = all_ports(&mut second);

    assert!(!first_ports.is_empty() && !second_ports.is_empty());
    assert!(
        first_ports.is_disjoint(&second_ports),
        "{first_ports:?} {second_ports:?}"
    );
    assert!(
        first_ports
            .union(&second_ports)
            .all(|port| *port < FIRST_EPHEMERAL_PORT)
    );

    // Blocks have 40 ports, and the first block starts at 12700.
    let port = first_ports.first().unwrap();
    let start = port - (port - 12_700) % 40;
    let expected = format!("too few ports from {start} to {} are free", start + 39);
    assert_eq!(first.take().unwrap_err().to_string(), expected);
}

#[test]
fn ports_that_are_in_use_are_skipped() {
    let mut block = PortBlock::claim().unwrap();
    let port = block.take().unwrap();
    let _tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, port + 1)).unwrap();
    let _udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, port + 2)).unwrap();

    assert_eq!(block.take().unwrap(), port + 3);
}
