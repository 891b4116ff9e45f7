//! Two ends of a connection, with each combination of keys and certificates.

use std::net::SocketAddr;

use tokio::net::TcpListener;
use tribune_fixtures::ca::{DAY, TestCa};
use tribune_fixtures::log::TestLog;
use tribune_fixtures::pool::old_pool;
use tribune_gossip::GossipKey;
use tribune_pki::PortTlsSettings;

use super::*;

const SERVER: &str = "server.dc1.consul";

fn access(key: &[u8], members: Members) -> Arc<PortAccess> {
    let keyring = watch::channel(GossipKey::new(key).into()).1;
    let tls = watch::Sender::default();
    PortAccess::new(keyring, tls.subscribe(), watch::channel(members).1, "dc1")
}

fn with_changes(tls: watch::Receiver<Arc<PortTls>>) -> Arc<PortAccess> {
    let keyring = watch::Sender::default();
    let members = watch::Sender::default();
    PortAccess::new(keyring.subscribe(), tls, members.subscribe(), "dc1")
}

fn with_tls(settings: PortTlsSettings) -> Arc<PortAccess> {
    with_changes(watch::channel(PortTls::new(settings).unwrap().into()).1)
}

/// Without a key. In the pool are agents of the first version: a client agent, a server, and
/// servers at these addresses.
fn access_with_old(servers: &[SocketAddr]) -> Arc<PortAccess> {
    access(
        b"",
        old_pool(SocketAddr::from(([10, 0, 0, 9], 8300)), servers),
    )
}

/// Begins a connection, and returns the result at both ends. A dialler may try twice.
async fn connect(
    dialler: &PortAccess,
    acceptor: &PortAccess,
    purpose: u8,
) -> [io::Result<OpenConnection>; 2] {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let mut dialling = std::pin::pin!(dialler.dial(listener.local_addr().unwrap(), purpose));
    let mut dialled = None;
    let mut accepted = Err(ErrorKind::NotConnected.into());
    while dialled.is_none() {
        let socket = tokio::select! {
            socket = listener.accept() => socket.unwrap().0,
            result = &mut dialling => return [result, accepted],
        };
        let mut accepting =
            std::pin::pin!(async { acceptor.accept(socket).await.map(Option::unwrap) });
        accepted = tokio::select! {
            result = &mut accepting => result,
            result = &mut dialling => {
                dialled = Some(result);
                accepting.await
            }
        };
    }
    [dialled.unwrap(), accepted]
}

/// "TLS", "plain" or the refusal; both ends must agree on a connection, and name a refusal.
async fn expect(dialler: PortTlsSettings, acceptor: PortTlsSettings, purpose: u8, expected: &str) {
    for end in connect(&with_tls(dialler), &with_tls(acceptor), purpose).await {
        let kind = |open: OpenConnection| {
            if open.stream.certificates().is_some() {
                "TLS"
            } else {
                "plain"
            }
        };
        match end.map(kind) {
            Ok(kind) => assert_eq!(kind, expected, "purpose {purpose}"),
            Err(why) => assert!(
                expected.len() > 5 && why.to_string().contains(expected),
                "{why}"
            ),
        }
    }
}

#[tokio::test]
async fn the_certificate_decides_which_connections_a_peer_may_open() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let server = || ca.strict(SERVER);
    let client = || ca.strict("client.dc1.consul");
    let foreign = || PortTlsSettings {
        own: other.sign(SERVER, DAY),
        ..server()
    };
    let none = || PortTlsSettings {
        own: Arc::default(),
        ..server()
    };
    let command = "`tribune tls cert create -server -dc=dc1 -domain=consul`";
    for purpose in [1, 2, 3, CLIENT_AGENTS] {
        let of_others = if purpose == CLIENT_AGENTS {
            "TLS"
        } else {
            command
        };
        expect(server(), server(), purpose, "TLS").await;
        expect(client(), server(), purpose, of_others).await;
        expect(ca.strict("server.dc2.consul"), server(), purpose, of_others).await;
        expect(foreign(), server(), purpose, "unknown CA").await;
        expect(none(), server(), purpose, "has no certificate").await;
        expect(PortTlsSettings::default(), server(), purpose, "has no TLS").await;
        expect(server(), foreign(), purpose, "unknown CA").await;
        expect(
            server(),
            client(),
            purpose,
            "lacks the name server.dc1.consul",
        )
        .await;
        expect(
            server(),
            PortTlsSettings::default(),
            purpose,
            "has no certificate",
        )
        .await;
    }
    let signing = || PortTlsSettings {
        has_auto_encrypt: true,
        ..server()
    };
    expect(none(), signing(), CERTIFICATES, "TLS").await;
    expect(none(), signing(), CLIENT_AGENTS, "has no certificate").await;
    expect(none(), server(), CERTIFICATES, "auto_encrypt.allow_tls").await;
    expect(
        PortTlsSettings::default(),
        signing(),
        CERTIFICATES,
        "has no TLS",
    )
    .await;
}

#[tokio::test]
async fn each_setting_counts_alone() {
    let ca = TestCa::new();
    let plain = PortTlsSettings::default;
    let server = || ca.lax(SERVER);
    let web = || ca.lax("web.example");
    let outgoing = || PortTlsSettings {
        verifies_outgoing: true,
        ..web()
    };
    let incoming = || PortTlsSettings {
        verifies_incoming: true,
        ..server()
    };
    expect(server(), server(), 1, "TLS").await;
    expect(plain(), server(), 1, "plain").await;
    expect(server(), plain(), 1, "plain").await;
    // Certificates that are meant for HTTPS.
    expect(web(), web(), 1, "plain").await;
    expect(outgoing(), web(), CLIENT_AGENTS, "TLS").await;
    expect(outgoing(), plain(), CLIENT_AGENTS, "has no certificate").await;
    expect(server(), incoming(), 1, "TLS").await;
    expect(plain(), incoming(), CLIENT_AGENTS, "has no TLS").await;
    let named = || PortTlsSettings {
        verifies_server_name: true,
        ..server()
    };
    expect(plain(), named(), 1, "has no TLS").await;
    expect(plain(), named(), CLIENT_AGENTS, "plain").await;
    let only = |versions| PortTlsSettings {
        versions,
        ..ca.strict(SERVER)
    };
    static VERSIONS: [&rustls::SupportedProtocolVersion; 2] =
        [&rustls::version::TLS12, &rustls::version::TLS13];
    expect(only(&VERSIONS[..1]), server(), 1, "TLS").await;
    expect(only(&VERSIONS[..1]), only(&VERSIONS[1..]), 1, "in common").await;
}

#[tokio::test]
async fn a_reload_ends_the_connections_that_it_forbids() {
    use futures_util::FutureExt as _;
    let ca = TestCa::new();
    let other = TestCa::new();
    for (before, after, ends) in [
        (PortTlsSettings::default(), ca.strict(SERVER), true),
        (PortTlsSettings::default(), ca.lax(SERVER), false),
        (ca.strict(SERVER), ca.strict(SERVER), false),
        (ca.strict(SERVER), other.strict(SERVER), true),
    ] {
        let settings = watch::Sender::new(PortTls::new(before).unwrap().into());
        let access = with_changes(settings.subscribe());
        let open = connect(&access, &access, 1).await;
        settings.send_replace(PortTls::new(after).unwrap().into());
        for end in open {
            assert_eq!(
                end.unwrap().session.forbidden().now_or_never().is_some(),
                ends
            );
        }
    }
}

#[tokio::test]
async fn both_ends_refuse_another_key_and_say_so_once() {
    let (log, _guard) = TestLog::start();
    let keys: [&[u8]; 3] = [b"", b"0123456789abcdef", b"fedcba9876543210"];
    for (one, other) in keys
        .iter()
        .flat_map(|one| keys.iter().map(move |other| (one, other)))
    {
        let dialler = access(one, Members::new());
        let acceptor = access(other, Members::new());
        let expected = if one == other {
            Ok(3)
        } else {
            Err(ErrorKind::PermissionDenied)
        };
        let lines_before = log.with("different gossip key").len();
        for _ in 0..2 {
            for end in connect(&dialler, &acceptor, 3).await {
                assert_eq!(
                    end.map(|open| open.purpose).map_err(|error| error.kind()),
                    expected
                );
            }
        }
        let lines = log.with("different gossip key").len() - lines_before;
        assert_eq!(lines, if one == other { 0 } else { 2 }, "one at each end");
    }
}

#[tokio::test]
async fn only_the_accepting_end_says_that_it_refused_an_agent() {
    let (log, _guard) = TestLog::start();
    let one = access(b"0123456789abcdef", Members::new());
    let other = access(b"fedcba9876543210", Members::new());
    let third = access(b"0000000000000000", Members::new());
    let counts = || [REFUSAL, CANNOT_CONNECT].map(|start| log.with(start).len());

    _ = connect(&one, &other, CLIENT_AGENTS).await;
    assert_eq!(counts(), [1, 1]);
    // The acceptor has already reported this address, so the only new line is the dialler's.
    _ = connect(&third, &other, CLIENT_AGENTS).await;
    assert_eq!(counts(), [1, 2]);
}

#[tokio::test]
async fn a_datacenter_that_needs_the_key_of_the_wan_pool_refuses_only_one_connection() {
    let [dialler, acceptor] = [b"0123456789abcdef", b"fedcba9876543210"].map(|key| {
        let access = access(key, Members::new());
        access
            .wan_keyring
            .get_or_init(|| watch::channel(GossipKey::new(&[7; 16]).into()).1);
        access
    });
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    for expected in [1, 0, 0] {
        let mut refusals = 0;
        let accept = async {
            while acceptor
                .accept(listener.accept().await.unwrap().0)
                .await
                .is_err()
            {
                refusals += 1;
            }
        };
        let dial = async {
            dialler
                .dial_in("dc2", listener.local_addr().unwrap())
                .await
                .unwrap()
        };
        tokio::join!(dial, accept);
        assert_eq!(refusals, expected);
    }
}

fn ends(peer: IpAddr) -> Endpoints {
    Endpoints {
        peer,
        own: [127, 0, 6, 1].into(),
    }
}

#[test]
fn an_agent_without_a_proof_needs_one_of_its_kind_in_the_pool() {
    let new = access(b"", Members::new());
    let mixed = access_with_old(&[]);
    for purpose in [1, 2, 3, CLIENT_AGENTS] {
        let ends = ends([127, 0, 0, 1].into());
        assert_eq!(
            new.admit_old(purpose, ends).unwrap_err().kind(),
            ErrorKind::PermissionDenied
        );
        mixed.admit_old(purpose, ends).unwrap();
    }
}

#[test]
#[cfg_attr(tribune_portable, ignore = "needs the loopback address 127.0.6.2")]
fn with_a_key_only_the_addresses_of_old_agents_need_no_proof() {
    let (log, _guard) = TestLog::start();
    let allowed = |old: [u8; 4], peer: IpAddr| {
        let access = access(b"0123456789abcdef", old_pool((old, 8300).into(), &[]));
        let results =
            [1, 2, 3, CLIENT_AGENTS].map(|purpose| access.admit_old(purpose, ends(peer)).is_ok());
        assert_eq!(results, [results[0]; 4], "{old:?} {peer}");
        results[0]
    };
    let mapped = Ipv4Addr::new(10, 0, 0, 9).to_ipv6_mapped();
    assert!(allowed([10, 0, 0, 9], [10, 0, 0, 9].into()));
    assert!(allowed([10, 0, 0, 9], mapped.into()));
    assert!(!allowed([10, 0, 0, 9], [10, 0, 0, 8].into()));
    assert_eq!(log.with("earlier version, upgrade it").len(), 1);
    assert!(
        !allowed([10, 0, 0, 9], [127, 0, 0, 1].into()),
        "it is not on this machine"
    );
    // An agent of this machine may dial from either of these.
    assert!(allowed([127, 0, 6, 2], [127, 0, 0, 1].into()));
    assert!(allowed([127, 0, 6, 2], [127, 0, 6, 1].into()));
    assert!(!allowed([127, 0, 6, 2], [127, 0, 6, 3].into()));
}
