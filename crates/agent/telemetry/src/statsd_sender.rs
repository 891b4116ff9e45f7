//! Sends the metrics of each interval to the collectors of the configuration: to statsd and
//! DogStatsD in datagrams, to statsite on a connection. Each collector has a task of its own.
//! Invariant: nothing else waits for a collector or its name server. The log says when a collector
//! does not get its metrics, and when it gets them again.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket, UnixDatagram};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tribune_base::task::spawn_thread;
use tribune_config::runtime::TelemetryConfig;
use tribune_config::validation::telemetry::{COLLECTOR_PORT, CollectorAddress};
use tribune_os::net::sockets::is_out_of_buffers;
use tribune_os::net::udp::targets;

use super::Telemetry;
use super::statsd::{Dialect, packets};

/// One receiver of metrics.
#[derive(Debug)]
pub struct Collector {
    /// The configuration key of this collector, for log messages.
    key: &'static str,
    dialect: Dialect,
    destination: Destination,
    socket: Socket,
    /// True if the last attempt to send has failed.
    is_failing: bool,
}

#[derive(Debug)]
enum Destination {
    /// A host and port, reached over UDP or TCP.
    Network(HostPort),
    /// The path of a Unix datagram socket.
    Path(PathBuf),
}

#[derive(Debug)]
enum Socket {
    Datagrams,
    /// A TCP connection, or `None` while the collector is not connected.
    Stream {
        connection: Option<TcpStream>,
    },
}

/// The size limit of a datagram, small enough to avoid fragmentation in common networks.
const PACKET_BYTES_MAX: usize = 1400;
/// How long to wait after a ten-second interval ends before sending its metrics. Many collectors
/// flush at the same moments at which our intervals end. Without the delay, one flush could contain
/// two batches of our metrics, and the next flush none.
const SEND_DELAY: Duration = Duration::from_secs(1);
/// The time limit for resolving the address, connecting, and sending the metrics of one interval.
const SEND_TIME_MAX: Duration = Duration::from_secs(3);
/// The pause before retrying when a collector's unix socket is full. On macOS, such a socket holds
/// only a few packets.
const FULL_SOCKET_PAUSE: Duration = Duration::from_millis(1);
/// How long to wait for an ICMP error that says nothing listens on the port. The error arrives at
/// once from this machine, and after one round trip from another.
const REFUSAL_TIME_MAX: Duration = Duration::from_millis(100);
/// How long to wait for a DNS lookup. A slower lookup continues, and a later interval uses its
/// result.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

impl Collector {
    /// Creates a collector for each collector address in the configuration.
    pub fn all(config: &TelemetryConfig) -> Vec<Collector> {
        let tags = config.dogstatsd_tags.clone();
        let candidates = [
            (
                "statsd_address",
                &config.statsd_address,
                Dialect::Statsd,
                Socket::Datagrams,
            ),
            (
                "statsite_address",
                &config.statsite_address,
                Dialect::Statsd,
                Socket::Stream { connection: None },
            ),
            (
                "dogstatsd_addr",
                &config.dogstatsd_addr,
                Dialect::DogStatsd { tags },
                Socket::Datagrams,
            ),
        ];

        let mut collectors = Vec::new();
        for (key, address, dialect, socket) in candidates {
            let destination = match CollectorAddress::parse(address) {
                // The address is empty or invalid. Loading the configuration warns about an invalid
                // one.
                None => continue,
                Some(CollectorAddress::Path(path)) => Destination::Path(path),
                Some(CollectorAddress::Network { host, port }) => Destination::Network(HostPort {
                    host,
                    port: port.unwrap_or(COLLECTOR_PORT),
                    last_addresses: None,
                    lookup: None,
                }),
            };
            collectors.push(Collector {
                key,
                dialect,
                destination,
                socket,
                is_failing: false,
            });
        }
        collectors
    }

    /// Sends the metrics of each interval, including the unfinished interval at shutdown.
    pub async fn run(mut self, telemetry: Arc<Telemetry>, shutdown: CancellationToken) {
        let mut intervals = telemetry.intervals();
        let mut is_stopping = false;
        while !is_stopping {
            let interval_end = shutdown.run_until_cancelled(intervals.changed()).await;
            is_stopping = interval_end.is_none();
            if is_stopping {
                // Wait until `Telemetry` has finished the current interval early, so that the last
                // metrics are not lost.
                let _ = timeout(SEND_DELAY, intervals.changed()).await;
            }
            let lines = telemetry.lines(&self.dialect);
            if !is_stopping {
                shutdown.run_until_cancelled(sleep(SEND_DELAY)).await;
            }
            let packets = packets(&lines, PACKET_BYTES_MAX);
            let sent = timeout(SEND_TIME_MAX, self.send(&packets)).await;
            self.report(sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())));
        }
    }

    async fn send(&mut self, packets: &[String]) -> io::Result<()> {
        match (&mut self.destination, &mut self.socket) {
            (Destination::Path(path), _) => send_to_unix_socket(path, packets).await?,
            (Destination::Network(host), Socket::Datagrams) => {
                send_to_one_of(&host.addresses().await?, packets).await?;
            }
            (Destination::Network(host), Socket::Stream { connection }) => {
                // The connection is stored again only on success, so after an error or a timeout
                // the next interval reconnects.
                let mut stream = match connection.take().filter(is_open) {
                    Some(stream) => stream,
                    None => TcpStream::connect(host.addresses().await?.as_slice()).await?,
                };
                stream.write_all(packets.concat().as_bytes()).await?;
                *connection = Some(stream);
            }
        }
        Ok(())
    }

    /// Logs when sending starts to fail and when it recovers, but not the failures in between.
    fn report(&mut self, sent: io::Result<()>) {
        let collector = format!("telemetry.{}", self.key);
        let was_failing = self.is_failing;
        self.is_failing = sent.is_err();
        match sent {
            Ok(()) if was_failing => {
                tracing::info!(collector, "the collector is receiving metrics again");
            }
            Err(error) if !was_failing => tracing::warn!(
                collector,
                %error,
                "cannot send metrics, so they are being dropped. Check the address and whether \
                 the collector is running; the agent tries again every ten seconds"
            ),
            _ => {}
        }
    }
}

/// Sends the packets to a Unix datagram socket, and waits whenever that socket is full.
async fn send_to_unix_socket(path: &Path, packets: &[String]) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path)?;
    for packet in packets {
        while let Err(error) = socket.send(packet.as_bytes()).await {
            if !is_out_of_buffers(&error) {
                return Err(error);
            }
            sleep(FULL_SOCKET_PAUSE).await;
        }
    }
    Ok(())
}

/// Sends the packets to one of the addresses that the collector's host name resolved to. If every
/// attempt fails, returns the error for the first address.
async fn send_to_one_of(addresses: &[SocketAddr], packets: &[String]) -> io::Result<()> {
    let mut first_failure = None;
    for target in targets(addresses) {
        match send_datagrams(target, packets).await {
            Ok(()) => return Ok(()),
            Err(error) => first_failure = first_failure.or(Some(error)),
        }
    }
    Err(first_failure.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
}

/// Sends datagrams from a new socket, so that a change of this machine's addresses does no harm.
///
/// # Errors
/// If sending fails, or the system reports afterwards that nothing listens on the port.
async fn send_datagrams(to: SocketAddr, packets: &[String]) -> io::Result<()> {
    let any_local_address: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any_local_address).await?;
    socket.connect(to).await?;
    for packet in packets {
        socket.send(packet.as_bytes()).await?;
    }
    sleep(REFUSAL_TIME_MAX).await;
    match socket.take_error()? {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Whether the collector still has the connection open. Collectors never send anything, so the
/// stream is readable only if the other side has closed it.
fn is_open(stream: &TcpStream) -> bool {
    matches!(stream.try_read(&mut [0; 64]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

/// The host and port of a metrics collector. The host name is resolved again each time metrics are
/// sent, because its addresses may change.
#[derive(Debug)]
struct HostPort {
    host: String,
    port: u16,
    /// The result of the last successful lookup, which is used while the name server is
    /// unavailable.
    last_addresses: Option<Vec<SocketAddr>>,
    /// A lookup that has been started and has not delivered its result yet.
    lookup: Option<Lookup>,
}

type Lookup = oneshot::Receiver<io::Result<Vec<SocketAddr>>>;

impl HostPort {
    /// Resolves the host. If the lookup fails or is slow, returns the last addresses found.
    async fn addresses(&mut self) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = self.host.parse() {
            return Ok(vec![SocketAddr::new(ip, self.port)]);
        }
        let lookup = match &mut self.lookup {
            Some(lookup) => lookup,
            no_lookup @ None => no_lookup.insert(look_up(self.host.clone(), self.port)?),
        };
        let found = match timeout(LOOKUP_TIME_MAX, lookup).await {
            Ok(found) => {
                self.lookup = None;
                found.unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into()))
            }
            Err(_) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "no answer from the name server",
            )),
        };
        match found {
            Ok(addresses) => {
                self.last_addresses = Some(addresses.clone());
                Ok(addresses)
            }
            Err(error) => self.last_addresses.clone().ok_or(error),
        }
    }
}

/// Resolves a host name on its own thread, so that a slow lookup cannot keep the agent from
/// exiting.
fn look_up(host: String, port: u16) -> io::Result<Lookup> {
    let (sender, receiver) = oneshot::channel();
    spawn_thread("collector-name", move || {
        let addresses = (host.as_str(), port)
            .to_socket_addrs()
            .map(Iterator::collect);
        // Sending fails if the agent is shutting down and has dropped the receiver.
        let _ = sender.send(addresses);
    })?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::IpAddr;

    use tokio::task::JoinHandle;
    use tribune_metrics::Registry;

    use super::*;
    use crate::tests::config;

    /// Runs the only collector of a configuration. Its last interval has one write.
    fn start(config: &TelemetryConfig) -> (Arc<Telemetry>, CancellationToken, JoinHandle<()>) {
        let registry = Registry::new();
        registry.counter("raft.apply", Vec::new()).add(3);
        let telemetry = Arc::new(Telemetry::new(registry, config, "machine"));
        let shutdown = CancellationToken::new();
        let collector = Collector::all(config).pop().unwrap();
        let task = tokio::spawn(collector.run(telemetry.clone(), shutdown.clone()));
        (telemetry, shutdown, task)
    }

    #[tokio::test]
    async fn the_metrics_up_to_the_end_arrive_at_each_kind_of_collector() {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = udp
            .local_addr()
            .unwrap()
            .to_string()
            .replace("127.0.0.1", "localhost");
        let path = std::env::temp_dir().join(format!("tribune-dsd-{}", std::process::id()));
        let _ = std::fs::remove_file(&path);
        let unix = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let statsite_address = format!("localhost:{}", tcp.local_addr().unwrap().port());
        let dogstatsd_addr = format!("unix://{}", path.display());
        let dogstatsd_tags = vec!["env:prod".to_owned()];
        let configs = [
            TelemetryConfig {
                statsd_address: address,
                ..config()
            },
            TelemetryConfig {
                dogstatsd_addr,
                dogstatsd_tags,
                ..config()
            },
            TelemetryConfig {
                statsite_address,
                ..config()
            },
        ];
        let tasks = configs.map(|config| {
            let (telemetry, shutdown, task) = start(&config);
            shutdown.cancel();
            telemetry.registry().rotate();
            task
        });
        for task in tasks {
            task.await.unwrap();
        }
        let mut bytes = [0; 100];
        let deadline = Some(Duration::from_secs(20));
        udp.set_read_timeout(deadline).unwrap();
        unix.set_read_timeout(deadline).unwrap();
        let length = udp.recv(&mut bytes).unwrap();
        assert_eq!(&bytes[..length], b"consul.raft.apply:3|c\n");
        let length = unix.recv(&mut bytes).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(&bytes[..length], b"consul.raft.apply:3|c|#env:prod\n");
        let mut text = String::new();
        tcp.accept().unwrap().0.read_to_string(&mut text).unwrap();
        assert_eq!(text, "consul.raft.apply:3|c\n");
    }

    #[tokio::test]
    async fn a_name_with_both_families_reaches_a_collector_in_either() {
        let both: [IpAddr; 2] = [Ipv6Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()];
        // A machine may lack IPv6.
        for udp in both
            .into_iter()
            .filter_map(|ip| std::net::UdpSocket::bind((ip, 0)).ok())
        {
            let found = both.map(|ip| SocketAddr::new(ip, udp.local_addr().unwrap().port()));
            send_to_one_of(&found, &["a:1|c\n".to_owned()])
                .await
                .unwrap();
            udp.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            assert_eq!(udp.recv(&mut [0; 100]).unwrap(), 6);
        }
    }

    #[tokio::test]
    async fn if_both_families_fail_the_error_is_that_of_the_first_address() {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let ipv4 = udp.local_addr().unwrap();
        let ipv6 = SocketAddr::new(Ipv6Addr::LOCALHOST.into(), ipv4.port());
        // IPv6 can carry this much and IPv4 cannot, so the two fail in different ways.
        let packets = ["a".repeat(65_520)];
        let first = send_datagrams(ipv6, &packets).await.unwrap_err();
        let error = send_to_one_of(&[ipv6, ipv4], &packets).await.unwrap_err();
        assert_eq!(error.to_string(), first.to_string());
    }

    #[tokio::test]
    async fn a_collector_that_is_away_is_noticed_and_found_again() {
        let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = udp.local_addr().unwrap();
        let packets = ["a:1|c\n".to_owned()];
        send_datagrams(to, &packets).await.unwrap();
        drop(udp);
        let error = send_datagrams(to, &packets).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let _back = std::net::UdpSocket::bind(to).unwrap();
        send_datagrams(to, &packets).await.unwrap();
    }
}
