//! Who may use the server port. Both ends of a connection check the certificate of the other, as
//! far as the settings ask for it, and prove that they know the key of gossip: see
//! [ADR 17](../../../../../../docs/adr/0017-access-to-the-server-port.md).
//!
//! Invariants: nothing else is read from a peer before that, unless an agent of its kind that can
//! prove nothing is in the pool at its address. Both ends log why they cannot use a connection.

mod consul;
mod proof;
mod reported;
mod session;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rustls::pki_types::UnixTime;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::sync::{Notify, mpsc, watch};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tribune_base::entropy::random_bytes;
use tribune_base::task::BoxFuture;
use tribune_gossip::{Keyring, Members};
use tribune_pki::{PeerRole, PortTls, Purpose, TlsFault};
use tribune_replica::agents::OldAgents;
use tribune_state::View;

pub use self::consul::{ConsulConnection, ConsulProtocol, consul_node_at};
use self::proof::{Claim, NUMBER_BYTES};
pub use self::reported::ReportedAddresses;
pub use self::session::Session;
use super::frame;
use super::stream::{Stream, set_options};

/// The first byte of a connection on which TLS follows, as in Consul.
const TLS: u8 = 3;
/// The first byte of TLS itself, with which tools such as `openssl s_client` begin.
const TLS_HANDSHAKE: u8 = 22;
/// The first byte of a connection of this protocol. Consul's own protocols have 0 to 9, TLS has 22.
pub const PROTOCOL: u8 = 0xA7;
/// The purpose of a connection of a client agent, where servers have their channel.
pub const CLIENT_AGENTS: u8 = 4;
/// The purpose of a connection on which a client agent asks for its certificate.
pub const CERTIFICATES: u8 = 6;
/// Stands for `CLIENT_AGENTS` in proofs with a key of the WAN pool.
const WITH_WAN_KEY: u8 = 7;
/// The second byte of a connection that begins with proofs. The purpose follows it.
const PROOFS: u8 = 5;
/// Stands in place of the acceptor's random number, with that of a fault as the last byte.
const REFUSED: &[u8; NUMBER_BYTES - 1] = b"the server refuses this agent: ";
/// The pool is read again after this time. In a large pool, members change all the time.
const POOL_AGE_MAX: Duration = Duration::from_millis(100);

/// Decides who may use the server port. Both ends of a connection need it.
pub struct PortAccess {
    keyring: watch::Receiver<Keyring>,
    /// On a server. Two datacenters share it even if only one has rotated its key.
    pub wan_keyring: OnceLock<watch::Receiver<Keyring>>,
    /// The datacenters that have needed that key. Both ends would log each attempt with the other.
    wan_key_users: Mutex<BTreeSet<String>>,
    tls: watch::Receiver<Arc<PortTls>>,
    /// On a server: its newest state, which has the roots of the built-in CA.
    pub state: OnceLock<Box<dyn Fn() -> Arc<View> + Send + Sync>>,
    /// Notified when a server refuses the certificate of this agent.
    pub certificate_refused: Notify,
    /// On a server that serves Consul's agents: where their connections go.
    consul_agents: OnceLock<mpsc::Sender<ConsulConnection>>,
    /// On such a server: it gets the address of each peer that is refused for its certificate.
    pub on_uncertified: OnceLock<Box<dyn Fn(IpAddr) + Send + Sync>>,
    datacenter: String,
    pool: Mutex<Pool>,
    reported: Mutex<ReportedAddresses>,
    /// The Raft ids of the members to which this server has offered a snapshot. Only they may copy
    /// one.
    snapshot_readers: Mutex<BTreeSet<u64>>,
}

/// Shows no fields, because they contain the keys.
impl fmt::Debug for PortAccess {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PortAccess")
    }
}

/// The proof of the other end has failed.
#[derive(Debug, thiserror::Error)]
#[error(
    "another agent has a different gossip key, or only one of the two has a key; set encrypt to \
     the same key on all agents"
)]
pub struct OtherKey;

impl OtherKey {
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<OtherKey>())
    }
}

/// The agents in the gossip pool that can prove nothing.
#[derive(Debug)]
struct Pool {
    members: watch::Receiver<Members>,
    old: Arc<OldAgents>,
    read_at: Option<Instant>,
}

/// A connection that both ends have accepted.
#[derive(Debug)]
pub struct OpenConnection {
    pub stream: Stream,
    pub purpose: u8,
    /// False if the agent at the other end has the first version.
    pub is_proven: bool,
    pub session: Session,
}

/// The addresses of an accepted connection.
#[derive(Clone, Copy, Debug)]
struct Ends {
    pub peer: IpAddr,
    pub own: IpAddr,
}

impl Ends {
    /// True if the peer may be an agent with one of these addresses. On this machine it dials from
    /// the address of the server, or from 127.0.0.1, whatever its own address is.
    fn may_be(self, addresses: &BTreeSet<IpAddr>) -> bool {
        let peer = self.peer.to_canonical();
        let own_ip = self.own.to_canonical();
        let is_here = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
        let dials_here = peer == own_ip || peer == Ipv4Addr::LOCALHOST;
        addresses.contains(&peer) || (dials_here && addresses.iter().any(is_here))
    }
}

impl PortAccess {
    /// `members` are the gossip pool's members.
    pub fn new(
        keyring: watch::Receiver<Keyring>,
        tls: watch::Receiver<Arc<PortTls>>,
        members: watch::Receiver<Members>,
        datacenter: &str,
    ) -> Arc<PortAccess> {
        Arc::new(PortAccess {
            keyring,
            wan_keyring: OnceLock::new(),
            wan_key_users: Mutex::default(),
            tls,
            state: OnceLock::new(),
            certificate_refused: Notify::new(),
            consul_agents: OnceLock::new(),
            on_uncertified: OnceLock::new(),
            datacenter: datacenter.to_owned(),
            pool: Mutex::new(Pool {
                members,
                old: Arc::default(),
                read_at: None,
            }),
            reported: Mutex::default(),
            snapshot_readers: Mutex::default(),
        })
    }

    /// Connects to a server. With a CA it tries TLS, and goes without only if the settings allow
    /// that.
    ///
    /// # Errors
    /// If the connection fails; `PermissionDenied` if one end refuses the other.
    pub async fn dial(
        &self,
        address: impl ToSocketAddrs,
        purpose: u8,
    ) -> io::Result<OpenConnection> {
        self.open(None, address, purpose).await
    }

    /// The same for requests to another datacenter, whose certificates have another name.
    pub async fn dial_in(
        &self,
        datacenter: &str,
        address: impl ToSocketAddrs + Copy,
    ) -> io::Result<OpenConnection> {
        let users = || {
            self.wan_key_users
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let (first, second) = if users().contains(datacenter) {
            (WITH_WAN_KEY, CLIENT_AGENTS)
        } else {
            (CLIENT_AGENTS, WITH_WAN_KEY)
        };
        match self.open(Some(datacenter), address, first).await {
            Err(error) if OtherKey::is_cause_of(&error) => {
                let open = self
                    .open(Some(datacenter), address, second)
                    .await
                    .or(Err(error))?;
                if second == CLIENT_AGENTS {
                    users().remove(datacenter);
                } else if users().insert(datacenter.to_owned()) {
                    tracing::info!(datacenter, "connected with the gossip key of the WAN pool");
                }
                Ok(open)
            }
            result => result,
        }
    }

    async fn open(
        &self,
        datacenter: Option<&str>,
        address: impl ToSocketAddrs,
        purpose: u8,
    ) -> io::Result<OpenConnection> {
        let mut changes = self.tls.clone();
        let tls = changes.borrow_and_update().clone();
        if tls.settings.has_auto_encrypt && purpose == CLIENT_AGENTS {
            // The sender exists as long as the settings.
            let _ = tls
                .settings
                .own
                .0
                .subscribe()
                .wait_for(Option::is_some)
                .await;
        }
        let socket = connect(address).await?;
        self.handshake(socket, &tls, changes, datacenter, purpose)
            .await
    }

    fn handshake<'a>(
        &'a self,
        socket: TcpStream,
        tls: &'a PortTls,
        changes: watch::Receiver<Arc<PortTls>>,
        datacenter: Option<&'a str>,
        purpose: u8,
    ) -> BoxFuture<'a, io::Result<OpenConnection>> {
        Box::pin(async move {
            let address = socket.peer_addr()?;
            let needs_tls = tls.settings.verifies_outgoing;
            let open = async |mut stream| {
                let is_proven = self.prove(tls, &mut stream, purpose).await?;
                let mut session = Session::new(&stream, changes.clone(), None);
                session.datacenter = datacenter.map(str::to_owned);
                Ok(OpenConnection {
                    stream,
                    purpose,
                    is_proven,
                    session,
                })
            };
            if tls.settings.roots.is_empty() && !needs_tls {
                return open(Stream::Plain(socket)).await;
            }
            match async { open(self.begin_tls(tls, datacenter, socket).await?).await }.await {
                Err(error) if !needs_tls => {
                    tracing::debug!(%address, %error, "connecting to a server without TLS");
                    open(Stream::Plain(connect(address).await?)).await
                }
                result => result,
            }
        })
    }

    async fn begin_tls(
        &self,
        tls: &PortTls,
        datacenter: Option<&str>,
        mut socket: TcpStream,
    ) -> io::Result<Stream> {
        let address = socket.peer_addr()?.ip();
        let name = tls.name_in(datacenter);
        let name = name.ok_or_else(|| io::Error::other("its datacenter has no valid DNS name"))?;
        frame::write(&mut socket, &[TLS]).await?;
        let connector = TlsConnector::from(tls.connector.clone());
        let error = match connector.connect(name.clone(), socket).await {
            Ok(stream) => return Ok(Stream::Tls(Box::new(stream.into()))),
            Err(error) => error,
        };
        let Some(fault) = fault_of(&error) else {
            let text = format!("no TLS, as with a server of an earlier version: {error}");
            return Err(io::Error::other(text));
        };
        let why = fault.explain("the server", &name.to_str());
        Err(self.report(address, "cannot use TLS with a server", &why))
    }

    /// Says the purpose and exchanges proofs. False if the server can prove nothing.
    async fn prove(&self, tls: &PortTls, stream: &mut Stream, purpose: u8) -> io::Result<bool> {
        let address = stream.socket().peer_addr()?;
        if self.old_agents().has_server_at(&address) {
            return frame::write(stream, &[PROTOCOL, purpose])
                .await
                .map(|()| false);
        }
        let dialler: [u8; NUMBER_BYTES] = random_bytes();
        frame::write(
            stream,
            &[&[PROTOCOL, PROOFS, purpose][..], &dialler].concat(),
        )
        .await?;
        let acceptor = read_number(stream).await?;
        if let Some(&[fault]) = acceptor.strip_prefix(REFUSED) {
            self.certificate_refused.notify_one();
            let why = TlsFault::of_number(fault).explain("this agent", &tls.settings.server_name);
            return Err(self.report(address.ip(), "a server refuses this agent", &why));
        }
        let proof = read_number(stream).await?;
        let own_claim = Claim {
            purpose,
            is_dialler: true,
            dialler,
            acceptor,
        };
        let own_proof = own_claim.prove(&self.keys_for(purpose));
        // Also with another key, so that the server can report it too.
        frame::write(stream, own_proof.as_ref()).await?;
        self.verify(
            &Claim {
                is_dialler: false,
                ..own_claim
            },
            &proof,
            address.ip(),
        )
        .map(|()| true)
    }

    /// Admits Consul's agents from now on, and returns their connections.
    pub fn admit_consul_agents(&self) -> mpsc::Receiver<ConsulConnection> {
        let (sender, connections) = mpsc::channel(consul::WAITING_MAX);
        self.consul_agents.get_or_init(|| sender);
        connections
    }

    /// Begins a connection that this server has accepted. None for that of a Consul agent, which
    /// it passes on.
    ///
    /// # Errors
    /// If the connection fails or has another protocol, or the other agent may not use the port.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Option<OpenConnection>> {
        let peer = socket.peer_addr()?.ip().to_canonical();
        let ends = Ends {
            peer,
            own: socket.local_addr()?.ip(),
        };
        let mut changes = self.tls.clone();
        let tls = changes.borrow_and_update().clone();
        let (mut stream, protocol) = self.accept_tls(&tls, socket, peer).await?;
        if protocol != PROTOCOL {
            return consul::accept(self, &tls, changes, stream, protocol)
                .await
                .map(|()| None);
        }
        let (purpose, dialler) = read_purpose(&mut stream).await?;
        let wish = match purpose {
            CLIENT_AGENTS | WITH_WAN_KEY => Purpose::Requests,
            CERTIFICATES => Purpose::Certificate,
            _ => Purpose::Servers,
        };
        let role = match self.admit(&tls, &stream, wish) {
            Ok(role) => role,
            Err(fault) => {
                let why = fault.explain("the agent", &tls.settings.server_name);
                let error = self.report(ends.peer, REFUSAL, &why);
                frame::write(&mut stream, &[&REFUSED[..], &[fault as u8]].concat()).await?;
                return Err(error);
            }
        };
        match dialler {
            Some(dialler) => {
                let claim = Claim {
                    purpose,
                    is_dialler: false,
                    dialler,
                    acceptor: random_bytes(),
                };
                let proof = claim.prove(&self.keys_for(purpose));
                frame::write(&mut stream, &[&claim.acceptor[..], proof.as_ref()].concat()).await?;
                let proof = read_number(&mut stream).await?;
                self.verify(
                    &Claim {
                        is_dialler: true,
                        ..claim
                    },
                    &proof,
                    ends.peer,
                )?;
            }
            None => self.admit_old(purpose, ends)?,
        }
        let purpose = if purpose == WITH_WAN_KEY {
            CLIENT_AGENTS
        } else {
            purpose
        };
        let session = Session::new(&stream, changes, Some((wish, role)));
        Ok(Some(OpenConnection {
            stream,
            purpose,
            is_proven: dialler.is_some(),
            session,
        }))
    }

    fn admit(&self, tls: &PortTls, stream: &Stream, wish: Purpose) -> Result<PeerRole, TlsFault> {
        let view = self.state.get().map(|state| state());
        let built_in = view.as_ref().map_or(&[][..], |view| view.connect().roots());
        tls.admit(stream.certificates(), wish, UnixTime::now(), built_in)
    }

    /// Answers TLS if the peer begins with it. Returns the byte that names the protocol.
    async fn accept_tls(
        &self,
        tls: &PortTls,
        mut socket: TcpStream,
        peer: IpAddr,
    ) -> io::Result<(Stream, u8)> {
        let mut first = [0];
        socket.peek(&mut first).await?;
        match first {
            [TLS] => drop(socket.read_u8().await?),
            [consul::AUTO_ENCRYPT] if self.consul_agents.get().is_some() => {
                socket.read_u8().await?;
            }
            [TLS_HANDSHAKE] => {}
            _ => {
                return socket
                    .read_u8()
                    .await
                    .map(|byte| (Stream::Plain(socket), byte));
            }
        }
        let error = match TlsAcceptor::from(tls.acceptor.clone()).accept(socket).await {
            Ok(mut stream) => {
                let is_named = first == [consul::AUTO_ENCRYPT];
                let byte = if is_named {
                    consul::AUTO_ENCRYPT
                } else {
                    stream.read_u8().await?
                };
                return Ok((Stream::Tls(Box::new(stream.into())), byte));
            }
            Err(error) => error,
        };
        let lacks_own = tls.settings.own.0.borrow().is_none();
        let fault = lacks_own
            .then_some(TlsFault::NoCertificate)
            .or_else(|| fault_of(&error));
        // rustls also refuses a certificate of the peer that it cannot read.
        let is_of_peer = matches!(
            rustls_error(&error),
            Some(rustls::Error::InvalidCertificate(_))
        );
        if is_of_peer {
            self.note_uncertified(peer);
        }
        let who = if is_of_peer {
            "the agent"
        } else {
            "this server"
        };
        let why = fault.ok_or(error)?.explain(who, &tls.settings.server_name);
        Err(self.report(peer, "cannot use TLS with an agent", &why))
    }

    /// Decides on a peer that sends no proof.
    fn admit_old(&self, purpose: u8, ends: Ends) -> io::Result<()> {
        let old = self.old_agents();
        let running = old.running(purpose == CLIENT_AGENTS);
        let is_open = self.keyring.borrow().accepts_plain_text();
        if ends.may_be(running) || (is_open && !running.is_empty()) {
            return Ok(());
        }
        let why = "it did not prove that it has the gossip key; if it is an agent of this cluster \
                   with an earlier version, upgrade it";
        Err(self.report(ends.peer, REFUSAL, why))
    }

    /// Checks the proof of the agent at an address.
    fn verify(&self, claim: &Claim, proof: &[u8], address: IpAddr) -> io::Result<()> {
        if claim.is_proven(&self.keys_for(claim.purpose), proof) {
            return Ok(());
        }
        self.report(address, REFUSAL, &OtherKey.to_string());
        Err(io::Error::new(ErrorKind::PermissionDenied, OtherKey))
    }

    /// A WAN pool without a key must not open the port of a datacenter that has one.
    fn keys_for(&self, purpose: u8) -> watch::Ref<'_, Keyring> {
        let wan = self.wan_keyring.get().filter(|_| purpose == WITH_WAN_KEY);
        let wan = wan
            .map(watch::Receiver::borrow)
            .filter(|keys| !keys.accepts_plain_text());
        wan.unwrap_or_else(|| self.keyring.borrow())
    }

    /// Logs a refusal, but not each time. Returns its error.
    fn report(&self, address: IpAddr, what: &str, why: &str) -> io::Error {
        if self
            .reported
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .claim_report(address, why)
        {
            let pool = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
            let node = consul_node_at(&pool.members.borrow(), address);
            tracing::warn!(node, %address, "{what}: {why}");
        }
        io::Error::new(ErrorKind::PermissionDenied, why)
    }

    fn note_uncertified(&self, address: IpAddr) {
        if let Some(note) = self.on_uncertified.get() {
            note(address);
        }
    }

    /// True if the settings forbid plain text in one direction or both.
    pub fn needs_tls(&self) -> bool {
        let settings = &self.tls.borrow().settings;
        settings.verifies_incoming || settings.verifies_outgoing
    }

    /// True if this agent has a gossip key.
    pub fn has_key(&self) -> bool {
        !self.keyring.borrow().keys.is_empty()
    }

    pub fn snapshot_readers(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.snapshot_readers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn old_agents(&self) -> Arc<OldAgents> {
        let mut pool = self.pool.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = pool.read_at.is_none_or(|at| at.elapsed() >= POOL_AGE_MAX);
        if is_due && (pool.read_at.is_none() || pool.members.has_changed().unwrap_or_default()) {
            let old = OldAgents::of(&pool.members.borrow_and_update(), &self.datacenter);
            pool.old = Arc::new(old);
            pool.read_at = Some(Instant::now());
        }
        pool.old.clone()
    }
}

const REFUSAL: &str = "refused an agent at the server port";

async fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    set_options(&socket).map(|()| socket)
}

fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn fault_of(error: &io::Error) -> Option<TlsFault> {
    TlsFault::of(rustls_error(error)?)
}

/// The purpose of a connection, and the random number of a dialler that offers a proof.
async fn read_purpose(stream: &mut Stream) -> io::Result<(u8, Option<[u8; NUMBER_BYTES]>)> {
    Ok(match stream.read_u8().await? {
        PROOFS => (stream.read_u8().await?, Some(read_number(stream).await?)),
        purpose => (purpose, None),
    })
}

async fn read_number(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; NUMBER_BYTES]> {
    let mut number = [0; NUMBER_BYTES];
    stream.read_exact(&mut number).await?;
    Ok(number)
}
