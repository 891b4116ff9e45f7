//! Opens listening sockets. At `0.0.0.0` and at `::` they serve both IPv4 and IPv6, as Go's do.
//! Such a socket reports an IPv4 peer as `::ffff:192.0.2.1`, which [`canonical`] converts back.
//!
//! `cfg!(linux_forms)` is true in an ordinary Linux build. Other builds take extra steps, because
//! macOS can let two listeners share a port.
//!
//! Source: RFC 3493, 3.7 and 5.3; the documentation of Go's `net.Listen`.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};

use super::interfaces;
use super::tcp::lengthen_backlog;

/// The values of `may_reuse`, which says whether a socket is bound with `SO_REUSEADDR`.
const WITH_REUSE: bool = true;
const WITHOUT_REUSE: bool = false;
/// The timeout for probing a local port. A local connection succeeds or fails at once, unless a
/// firewall drops the attempt.
const PROBE_TIME_MAX: Duration = Duration::from_millis(100);
/// The size of `sun_path`, without its terminating zero. Source: unix(7) of Linux, unix(4) of
/// macOS.
const UNIX_PATH_BYTES_MAX: usize = if cfg!(linux_forms) { 107 } else { 103 };

/// Listens for TCP.
///
/// # Errors
/// Fails if the address is in use, or does not belong to this machine.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    with_both_families(address, listen_tcp)
}

/// Listens for TCP only in the address family of `address`, so that another socket can use the
/// same port in the other family.
///
/// # Errors
/// Fails in the same cases as [`listen`].
pub fn listen_in_one_family(address: SocketAddr) -> io::Result<TcpListener> {
    listening(bound_socket(address, Type::STREAM, Families::Single)?)
}

/// Listens like [`TcpListener::bind`], but never shares its port with another listener, not even
/// on macOS.
///
/// # Errors
/// Fails in the same cases as [`listen`], or if the name resolves to no address.
pub fn listen_at(name: impl ToSocketAddrs) -> io::Result<TcpListener> {
    if cfg!(linux_forms) {
        TcpListener::bind(name)
    } else {
        listen_alone_at(name)
    }
}

/// Listens on the first address of `name` that works, without sharing its port.
fn listen_alone_at(name: impl ToSocketAddrs) -> io::Result<TcpListener> {
    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    // Only one of the name's addresses gets a listener, so prefer IPv4. macOS lists `::1` first for
    // `localhost`, and a listener there would miss the many clients that connect only to 127.0.0.1.
    let mut addresses: Vec<SocketAddr> = name.to_socket_addrs()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    for address in addresses {
        match listen_tcp(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Listens for TCP and UDP on one port.
///
/// # Errors
/// Fails in the same cases as [`listen`].
pub fn listen_with_udp(address: SocketAddr) -> io::Result<(TcpListener, UdpSocket)> {
    with_both_families(address, |address| {
        let listener = listen_tcp(address)?;
        let udp_socket = bound_socket(listener.local_addr()?, Type::DGRAM, Families::Both)?;
        Ok((listener, udp_socket.into()))
    })
}

/// Asks for a receive buffer of this size, and settles for less if the system allows less.
///
/// # Errors
/// If the system refuses every size.
pub fn set_receive_buffer(socket: &UdpSocket, bytes: usize) -> io::Result<()> {
    // Linux lowers a size that is too large, and macOS may refuse it.
    halve_until_accepted(bytes, |bytes| {
        SockRef::from(socket).set_recv_buffer_size(bytes)
    })
}

fn halve_until_accepted(bytes: usize, set: impl Fn(usize) -> io::Result<()>) -> io::Result<()> {
    match set(bytes) {
        Err(error) if is_out_of_buffers(&error) && bytes > 1 => {
            halve_until_accepted(bytes / 2, set)
        }
        result => result,
    }
}

/// Returns true for `ENOBUFS`. macOS returns this error instead of blocking when the receiver of a
/// datagram on a Unix socket has a full buffer.
pub fn is_out_of_buffers(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOBUFS)
}

/// Checks that a path fits into the address of a unix socket.
///
/// # Errors
/// Fails if the path is too long. The message states the limit.
pub fn check_unix_path(path: &Path) -> io::Result<()> {
    let bytes = path.as_os_str().len();
    if bytes <= UNIX_PATH_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the path has {bytes} bytes, but this system allows {UNIX_PATH_BYTES_MAX} for a socket: \
         choose a shorter one"
    );
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}

/// Converts an IPv4-mapped IPv6 address to plain IPv4, and leaves other addresses unchanged.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Calls `open` for `address`, but prefers a dual-stack socket at `::` if the address is `0.0.0.0`.
/// That takes up to three steps:
/// 1. Open and close an IPv4 socket as a test, because IPv4 is required.
/// 2. Open the dual-stack socket.
/// 3. If that fails, open IPv4 alone. The system may lack IPv6, or another program may use the port
///    for it.
fn with_both_families<T>(
    address: SocketAddr,
    open: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    if address.is_ipv6() || !address.ip().is_unspecified() {
        return open(address);
    }
    // Fail first if the port is in use for IPv4. Otherwise a previous process could make the
    // dual-stack bind fail, and then exit in time for the IPv4 fallback to succeed. This process
    // would end up without IPv6 for no reason.
    drop(open(address)?);
    let dual_stack_error = match open((Ipv6Addr::UNSPECIFIED, address.port()).into()) {
        Ok(dual_stack) => return Ok(dual_stack),
        Err(error) => error,
    };
    let ipv4_only = open(address)?;
    if dual_stack_error.kind() == io::ErrorKind::AddrInUse {
        tracing::warn!(
            %address,
            "listening for IPv4 only: another socket has this port for IPv6. Close it and \
             restart, if clients need IPv6"
        );
    }
    Ok(ipv4_only)
}

fn listen_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    listening(bound_socket(address, Type::STREAM, Families::Both)?)
}

fn listening(socket: Socket) -> io::Result<TcpListener> {
    lengthen_backlog(&socket)?;
    Ok(socket.into())
}

/// Says whether an IPv6 socket serves only its own address family, or IPv4 as well.
#[derive(Clone, Copy, PartialEq)]
enum Families {
    Single,
    Both,
}

/// Creates a TCP or UDP socket, and binds it so that it shares its port with no other socket.
fn bound_socket(address: SocketAddr, kind: Type, families: Families) -> io::Result<Socket> {
    let bind = |may_reuse| bind_once(address, kind, families, may_reuse);
    // Only TCP sockets get `SO_REUSEADDR`. For UDP, it would let two programs share a port.
    let is_tcp = kind == Type::STREAM;
    if cfg!(linux_forms) {
        let may_reuse = is_tcp;
        return bind(may_reuse);
    }
    let bound = if is_tcp {
        bind_alone(bind, || is_served(address, families))
    } else {
        bind(WITHOUT_REUSE)
    };
    bound.map_err(|error| with_alias_hint(address.ip(), error))
}

/// Binds a TCP socket, and fails if another listener uses the port. The argument of `bind` says
/// whether to set `SO_REUSEADDR`.
///
/// A restart needs `SO_REUSEADDR` while old connections linger. But on macOS, that option also lets
/// a listener at a single address share a port with a wildcard listener, and take its clients. So
/// this function first binds without the option. If the port is in use, it binds with the option
/// only if `is_served` finds no listener.
///
/// Source: macOS manual page setsockopt(2); XNU's `in_pcb.c`.
fn bind_alone(
    bind: impl Fn(bool) -> io::Result<Socket>,
    is_served: impl FnOnce() -> bool,
) -> io::Result<Socket> {
    match bind(WITHOUT_REUSE) {
        // Accepted connections inherit `SO_REUSEADDR`. If they linger after this process exits,
        // they then do not keep its successor from binding the port.
        Ok(socket) => socket.set_reuse_address(true).map(|()| socket),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            // `is_served` connects to the port, to tell a listener from lingering connections.
            // Close this trial socket first, or it could get that connection.
            let trial_socket = bind(WITH_REUSE)?;
            drop(trial_socket);
            if is_served() {
                return Err(error);
            }
            // No listener has answered, so the port is held only by leftover connections, such as
            // those in `TIME_WAIT`. Binding with `SO_REUSEADDR` takes no clients from anyone.
            bind(WITH_REUSE)
        }
        Err(error) => Err(error),
    }
}

/// Returns true if another listener already accepts connections that a socket at `address` would
/// receive. This is tested by connecting.
fn is_served(address: SocketAddr, families: Families) -> bool {
    let accepts =
        |address: SocketAddr| TcpStream::connect_timeout(&address, PROBE_TIME_MAX).is_ok();
    if !address.ip().is_unspecified() {
        return accepts(address);
    }
    let is_dual_stack = address.is_ipv6() && families == Families::Both;
    for entry in interfaces::read() {
        let ip = entry.address;
        let is_covered = is_dual_stack || ip.is_ipv6() == address.is_ipv6();
        if is_covered && accepts((ip, address.port()).into()) {
            return true;
        }
    }
    false
}

/// Adds advice to the error for a missing loopback address. By default, macOS configures only
/// 127.0.0.1, and not the rest of 127.0.0.0/8.
fn with_alias_hint(ip: IpAddr, error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::AddrNotAvailable || ip.is_ipv6() || !ip.is_loopback() {
        return error;
    }
    let message = format!("{error}. On macOS, add the address with `sudo ifconfig lo0 alias {ip}`");
    io::Error::new(error.kind(), message)
}

/// Creates a socket, and makes one attempt to bind it.
fn bind_once(
    address: SocketAddr,
    kind: Type,
    families: Families,
    may_reuse: bool,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(families == Families::Single)?;
    }
    socket.set_reuse_address(may_reuse)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::Ipv4Addr;

    use super::*;

    fn has_ipv6() -> bool {
        UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }

    #[test]
    fn the_wildcard_serves_both_families_and_names_each_peer_in_its_own() {
        let wildcard = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let listener = listen(wildcard).unwrap();
        let packets = with_both_families(wildcard, |address| {
            bound_socket(address, Type::DGRAM, Families::Both)
        });
        let packets = UdpSocket::from(packets.unwrap());
        let port = listener.local_addr().unwrap().port();
        let ipv6 = has_ipv6().then_some(IpAddr::from(Ipv6Addr::LOCALHOST));
        for ip in ipv6.into_iter().chain([Ipv4Addr::LOCALHOST.into()]) {
            let client = TcpStream::connect((ip, port)).unwrap();
            assert_eq!(
                canonical(listener.accept().unwrap().1),
                client.local_addr().unwrap()
            );
            let sender = UdpSocket::bind((ip, 0)).unwrap();
            sender
                .send_to(b"x", (ip, packets.local_addr().unwrap().port()))
                .unwrap();
            let (_, from) = packets.recv_from(&mut [0]).unwrap();
            assert_eq!(canonical(from), sender.local_addr().unwrap());
        }
    }

    #[test]
    fn a_port_is_not_shared_even_if_the_system_would_allow_it() {
        for (first, second) in [("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "0.0.0.0")] {
            let listener = listen_at((first, 0)).unwrap();
            let port = listener.local_addr().unwrap().port();
            let address = SocketAddr::new(second.parse().unwrap(), port);
            assert_eq!(
                listen_at(address).unwrap_err().kind(),
                io::ErrorKind::AddrInUse
            );

            let as_on_macos = |may_reuse| {
                if may_reuse {
                    Socket::new(Domain::IPV4, Type::STREAM, None)
                } else {
                    Err(io::ErrorKind::AddrInUse.into())
                }
            };
            let refused = bind_alone(as_on_macos, || is_served(address, Families::Both));
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn old_connections_do_not_block_a_restart() {
        let open = |address| {
            let bind = |may_reuse| bind_once(address, Type::STREAM, Families::Both, may_reuse);
            bind_alone(bind, || is_served(address, Families::Both))
                .and_then(listening)
                .unwrap()
        };
        let listener = open((Ipv4Addr::LOCALHOST, 0).into());
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        drop(listener.accept().unwrap());
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop((client, listener));
        assert_eq!(open(address).local_addr().unwrap(), address);
    }

    #[test]
    fn a_missing_loopback_address_comes_with_the_command_that_adds_it() {
        let text = |ip: [u8; 4]| {
            with_alias_hint(ip.into(), io::ErrorKind::AddrNotAvailable.into()).to_string()
        };
        assert!(text([127, 0, 0, 2]).ends_with("`sudo ifconfig lo0 alias 127.0.0.2`"));
        assert!(!text([10, 0, 0, 2]).contains("alias"));
    }

    #[test]
    fn a_buffer_that_is_refused_is_halved() {
        let accepted = std::cell::Cell::new(0);
        let set = |bytes| match bytes {
            ..=300 => {
                accepted.set(bytes);
                Ok(())
            }
            _ => Err(io::Error::from_raw_os_error(libc::ENOBUFS)),
        };
        halve_until_accepted(1000, set).unwrap();
        assert_eq!(accepted.get(), 250);
    }

    #[test]
    fn the_longest_path_of_a_unix_socket_is_one_that_the_system_takes() {
        let longest = "x".repeat(UNIX_PATH_BYTES_MAX);
        check_unix_path(Path::new(&longest)).unwrap();
        std::os::unix::net::SocketAddr::from_pathname(&longest).unwrap();
        let why = check_unix_path(Path::new(&format!("{longest}x")))
            .unwrap_err()
            .to_string();
        assert!(
            why.contains(&format!("allows {UNIX_PATH_BYTES_MAX} for a socket")),
            "{why}"
        );
    }

    #[test]
    fn the_wildcard_needs_its_port_for_ipv4_but_not_for_ipv6() {
        let wildcard = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 8500));
        let open_if = |ipv4: Result<(), io::ErrorKind>, ipv6: Result<(), io::ErrorKind>| {
            let open = |address: SocketAddr| {
                let result = if address.is_ipv4() { ipv4 } else { ipv6 };
                result
                    .map(|()| address.to_string())
                    .map_err(io::Error::from)
            };
            with_both_families(wildcard, open).map_err(|error| error.kind())
        };
        let in_use = io::ErrorKind::AddrInUse;
        assert_eq!(open_if(Ok(()), Ok(())).unwrap(), "[::]:8500");
        assert_eq!(open_if(Ok(()), Err(in_use)).unwrap(), "0.0.0.0:8500");
        assert_eq!(
            open_if(Ok(()), Err(io::ErrorKind::Unsupported)).unwrap(),
            "0.0.0.0:8500"
        );
        assert_eq!(open_if(Err(in_use), Ok(())), Err(in_use));
    }

    #[test]
    fn a_name_with_both_families_listens_on_ipv4() {
        let both: [SocketAddr; 2] = ["[::1]:0", "127.0.0.1:0"].map(|text| text.parse().unwrap());
        assert!(
            listen_alone_at(both.as_slice())
                .unwrap()
                .local_addr()
                .unwrap()
                .is_ipv4()
        );
    }
}
