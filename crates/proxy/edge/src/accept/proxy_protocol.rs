//! Reads and writes the PROXY protocol header, in which a proxy reports a TCP connection's client.
//!
//! Version 1 is a line of text, such as `PROXY TCP4 192.0.2.1 192.0.2.2 50000 443`. Version 2 is
//! binary: a signature, a command byte, a byte for the address family, the length of the body in
//! two bytes, and the body. The body has both IP addresses, both ports, and optional fields (TLVs).
//!
//! Invariant: a header is read to its exact end, so the client's own bytes are never taken for one.
//! Source: HAProxy, "The PROXY protocol, versions 1 & 2", revision of 2020-03-05.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use tribune_balancer::proxy::router::Addresses;
use tribune_routes::model::ProxyProtocol;

const SIGNATURE_V1: &[u8] = b"PROXY ";
const SIGNATURE_V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The maximum length of a version 1 header, as defined by the specification.
const V1_BYTES_MAX: usize = 107;
/// The maximum accepted length of a version 2 header. Cloud load balancers add about 100 bytes of
/// TLVs, and HAProxy can add a whole client certificate.
const V2_BYTES_MAX: usize = 16 << 10;
/// The bytes between the signature and the body in version 2: command, family and length.
const V2_FIXED_FIELDS_BYTES: usize = 4;
/// The size of two IPv4 addresses and two ports.
const IPV4_BODY_BYTES: u16 = 12;
/// The size of two IPv6 addresses and two ports.
const IPV6_BODY_BYTES: u16 = 36;
/// The command byte of a connection that the proxy has opened for itself. The high four bits are
/// the protocol version, and the low four the command.
const COMMAND_LOCAL: u8 = 0x20;
/// The command byte of a connection that the proxy relays for a client.
const COMMAND_PROXY: u8 = 0x21;
const TCP_IPV4: u8 = 0x11;
const TCP_IPV6: u8 = 0x21;
/// The valid address families that carry no TCP addresses: unspecified, UDP, and Unix sockets.
const OTHER_FAMILIES: [u8; 5] = [0x00, 0x12, 0x22, 0x31, 0x32];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    /// The addresses of the original client's connection, as reported by the proxy in front of us.
    /// This is `None` if that proxy has connected on its own behalf, as for a health check, or if
    /// it reports no TCP addresses.
    pub addresses: Option<Addresses>,
    /// The length of the whole header.
    pub bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("its connection does not start with a header of the PROXY protocol")]
    Missing,
    #[error("its header of the PROXY protocol is malformed")]
    Malformed,
    #[error("its header of the PROXY protocol is too long")]
    TooLong,
}

/// Parses the header at the start of a connection. Returns `None` if more bytes are needed.
pub(crate) fn parse(received: &[u8]) -> Result<Option<Header>, HeaderError> {
    if received.starts_with(SIGNATURE_V1) {
        parse_v1(received)
    } else if let Some(rest) = received.strip_prefix(SIGNATURE_V2) {
        parse_v2(rest)
    } else if SIGNATURE_V1.starts_with(received) || SIGNATURE_V2.starts_with(received) {
        Ok(None)
    } else {
        Err(HeaderError::Missing)
    }
}

/// Returns the function that writes a header of this version for a connection to an instance.
pub(crate) fn writer(version: ProxyProtocol) -> fn(Addresses) -> Vec<u8> {
    match version {
        ProxyProtocol::V1 => write_v1,
        ProxyProtocol::V2 => write_v2,
    }
}

fn parse_v1(received: &[u8]) -> Result<Option<Header>, HeaderError> {
    let line_end = received
        .iter()
        .take(V1_BYTES_MAX)
        .position(|byte| *byte == b'\n');
    let Some(line_end) = line_end else {
        return if received.len() < V1_BYTES_MAX {
            Ok(None)
        } else {
            Err(HeaderError::TooLong)
        };
    };
    let line = received
        .get(SIGNATURE_V1.len()..line_end)
        .and_then(|line| line.strip_suffix(b"\r"))
        .ok_or(HeaderError::Malformed)?;
    let addresses = if line.starts_with(b"UNKNOWN") {
        None
    } else {
        Some(addresses_v1(line).ok_or(HeaderError::Malformed)?)
    };
    Ok(Some(Header {
        addresses,
        bytes: line_end + 1,
    }))
}

fn addresses_v1(line: &[u8]) -> Option<Addresses> {
    let words: Vec<_> = str::from_utf8(line).ok()?.split(' ').collect();
    let [family, client, local, client_port, local_port] = *words.as_slice() else {
        return None;
    };
    Some(Addresses {
        client: address_v1(family, client, client_port)?,
        local: address_v1(family, local, local_port)?,
    })
}

fn address_v1(family: &str, ip: &str, port: &str) -> Option<SocketAddr> {
    let ip = match family {
        "TCP4" => IpAddr::V4(ip.parse().ok()?),
        "TCP6" => ip.parse::<Ipv6Addr>().ok()?.to_canonical(),
        _ => return None,
    };
    // `parse` alone would also accept a port with a leading plus sign.
    if !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// Parses a version 2 header from the bytes that follow its signature. The optional fields after
/// the addresses (TLVs) are skipped.
fn parse_v2(received: &[u8]) -> Result<Option<Header>, HeaderError> {
    let Some((&[command, family, length_high, length_low], rest)) = received.split_first_chunk()
    else {
        return Ok(None);
    };
    if ![COMMAND_LOCAL, COMMAND_PROXY].contains(&command) {
        return Err(HeaderError::Malformed);
    }
    let body_bytes = usize::from(u16::from_be_bytes([length_high, length_low]));
    let bytes = SIGNATURE_V2.len() + V2_FIXED_FIELDS_BYTES + body_bytes;
    if bytes > V2_BYTES_MAX {
        return Err(HeaderError::TooLong);
    }
    let Some(body) = rest.get(..body_bytes) else {
        return Ok(None);
    };
    let addresses = match family {
        _ if command == COMMAND_LOCAL => None,
        TCP_IPV4 => Some(addresses_v2::<4>(body).ok_or(HeaderError::Malformed)?),
        TCP_IPV6 => Some(addresses_v2::<16>(body).ok_or(HeaderError::Malformed)?),
        other if OTHER_FAMILIES.contains(&other) => None,
        _ => return Err(HeaderError::Malformed),
    };
    Ok(Some(Header { addresses, bytes }))
}

fn addresses_v2<const IP_BYTES: usize>(body: &[u8]) -> Option<Addresses>
where
    IpAddr: From<[u8; IP_BYTES]>,
{
    let (client, rest) = body.split_first_chunk::<IP_BYTES>()?;
    let (local, rest) = rest.split_first_chunk::<IP_BYTES>()?;
    let (client_port, rest) = rest.split_first_chunk()?;
    let local_port = rest.first_chunk::<2>()?;
    let address = |ip: &[u8; IP_BYTES], port: &[u8; 2]| {
        SocketAddr::new(IpAddr::from(*ip).to_canonical(), u16::from_be_bytes(*port))
    };
    Some(Addresses {
        client: address(client, client_port),
        local: address(local, local_port),
    })
}

fn write_v1(Addresses { client, local }: Addresses) -> Vec<u8> {
    let ips = match (client.ip(), local.ip()) {
        (IpAddr::V4(client), IpAddr::V4(local)) => format!("TCP4 {client} {local}"),
        (client, local) => format!("TCP6 {} {}", as_ipv6(client), as_ipv6(local)),
    };
    format!("PROXY {ips} {} {}\r\n", client.port(), local.port()).into()
}

fn write_v2(Addresses { client, local }: Addresses) -> Vec<u8> {
    let (family, body_bytes, ips) = match (client.ip(), local.ip()) {
        (IpAddr::V4(client), IpAddr::V4(local)) => (
            TCP_IPV4,
            IPV4_BODY_BYTES,
            [client.octets(), local.octets()].concat(),
        ),
        (client, local) => (
            TCP_IPV6,
            IPV6_BODY_BYTES,
            [client, local].map(|ip| as_ipv6(ip).octets()).concat(),
        ),
    };
    let [length_high, length_low] = body_bytes.to_be_bytes();
    let ports = [client.port(), local.port()].map(u16::to_be_bytes);
    [
        SIGNATURE_V2,
        &[COMMAND_PROXY, family, length_high, length_low],
        &ips,
        ports.as_flattened(),
    ]
    .concat()
}

/// Maps an IPv4 address to IPv6, because both addresses in a header must be of the same family.
fn as_ipv6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses a header, and returns the client's address with the bytes that follow the header.
    fn read(bytes: &[u8]) -> Result<(Option<String>, &[u8]), HeaderError> {
        let header = parse(bytes)?.unwrap();
        Ok((
            header.addresses.map(|named| named.client.to_string()),
            &bytes[header.bytes..],
        ))
    }

    #[test]
    fn version_1_is_read_strictly() {
        let named = |client: &str| Ok((Some(client.to_owned()), &b"GET"[..]));
        for (line, expected) in [
            (
                "PROXY TCP4 192.0.2.1 192.0.2.2 5 443\r\nGET",
                named("192.0.2.1:5"),
            ),
            (
                "PROXY TCP6 2001:db8::1 ::1 5 443\r\nGET",
                named("[2001:db8::1]:5"),
            ),
            (
                "PROXY TCP6 ::ffff:192.0.2.1 ::1 5 443\r\nGET",
                named("192.0.2.1:5"),
            ),
            ("PROXY UNKNOWN whatever\r\nGET", Ok((None, &b"GET"[..]))),
            (
                "PROXY TCP4 192.0.2.1 192.0.2.2 5 443\n",
                Err(HeaderError::Malformed),
            ),
            (
                "PROXY TCP4 192.0.2.1 192.0.2.2 +5 443\r\n",
                Err(HeaderError::Malformed),
            ),
            (
                "PROXY TCP4 192.0.2.1 192.0.2.2 5 65536\r\n",
                Err(HeaderError::Malformed),
            ),
            ("PROXY TCP4 ::1 ::1 5 443\r\n", Err(HeaderError::Malformed)),
            ("PROXY \n", Err(HeaderError::Malformed)),
            (
                &format!("PROXY UNKNOWN{:100}\r\n", ""),
                Err(HeaderError::TooLong),
            ),
            ("POST / HTTP/1.1\r\n", Err(HeaderError::Missing)),
        ] {
            assert_eq!(read(line.as_bytes()), expected, "{line:?}");
        }
    }

    #[test]
    fn version_2_skips_tlvs_and_the_addresses_of_a_local_connection() {
        let body = [192, 0, 2, 1, 192, 0, 2, 2, 0, 5, 1, 187, 0xea, 0, 1, 7];
        let rest = |client: Option<&str>| Ok((client.map(str::to_owned), &b"GET"[..]));
        for (head, expected) in [
            ([0x21, 0x11, 0, 16], rest(Some("192.0.2.1:5"))),
            ([0x20, 0x11, 0, 16], rest(None)),
            ([0x21, 0x00, 0, 16], rest(None)),
            ([0x21, 0x11, 0, 11], Err(HeaderError::Malformed)),
            ([0x21, 0x21, 0, 16], Err(HeaderError::Malformed)),
            ([0x21, 0x41, 0, 16], Err(HeaderError::Malformed)),
            ([0x22, 0x11, 0, 16], Err(HeaderError::Malformed)),
            ([0x11, 0x11, 0, 16], Err(HeaderError::Malformed)),
            ([0x21, 0x11, 0x40, 0], Err(HeaderError::TooLong)),
        ] {
            assert_eq!(
                read(&[SIGNATURE_V2, &head, &body, b"GET"].concat()),
                expected,
                "{head:x?}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_header_is_read_as_written_and_no_damage_reads_past_the_end(
            ends: [(IpAddr, u16); 2],
            is_v2: bool,
            rest: Vec<u8>,
            damage: (prop::sample::Index, u8),
        ) {
            let [client, local] = ends.map(|(ip, port)| SocketAddr::new(ip.to_canonical(), port));
            let version = if is_v2 { ProxyProtocol::V2 } else { ProxyProtocol::V1 };
            let written = writer(version)(Addresses { client, local });
            for end in 0..written.len() {
                prop_assert!(matches!(parse(&written[..end]), Ok(None)));
            }
            let mut sent = [&written[..], &rest].concat();
            let Header { addresses, bytes } = parse(&sent).unwrap().unwrap();
            let named = addresses.map(|named| (named.client, named.local));
            prop_assert_eq!((named, bytes), (Some((client, local)), written.len()));
            sent[damage.0.index(written.len())] = damage.1;
            prop_assert!(parse(&sent).ok().flatten().is_none_or(|read| read.bytes <= sent.len()));
        }
    }
}
