//! One pool with an agent of serf, the program that Consul's agents resemble most.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use tribune_fixtures::pool::{config, tags};
use tribune_gossip::{GossipKey, KeyAction, MemberStatus, Members, PoolConfig};
use tribune_gossip_driver::{Gossip, GossipSockets, keys};

use super::{TIME_MAX, wait_for};

/// An agent of serf.
struct Serf {
    process: Child,
    rpc: String,
    address: String,
    lines: mpsc::Receiver<String>,
}

impl Serf {
    /// Starts an agent on 127.0.7.`host`.
    fn start(host: u8, arguments: &[&str]) -> Serf {
        let sockets = GossipSockets::bind(SocketAddr::from(([127, 0, 7, host], 0))).unwrap();
        let address = sockets.address().unwrap();
        drop(sockets);
        let rpc = format!("127.0.7.{host}:7373");
        let mut command = Command::new("serf");
        command.args(["agent", "-node=serf", "-tag=role=peer", "-log-level=debug"]);
        command
            .args([format!("-bind={address}"), format!("-rpc-addr={rpc}")])
            .args(arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().expect("serf is installed");
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .all(|line| sender.send(line).is_ok())
        });
        let serf = Serf {
            process,
            rpc,
            address: address.to_string(),
            lines,
        };
        serf.wait_for("serf", "alive");
        serf
    }

    /// Runs a command of serf and returns its output.
    fn run(&self, arguments: &[&str]) -> String {
        let mut command = Command::new("serf");
        command
            .arg(arguments[0])
            .arg(format!("-rpc-addr={}", self.rpc))
            .args(&arguments[1..]);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    }

    /// Waits until the line of a member contains a string.
    fn wait_for(&self, name: &str, text: &str) {
        let deadline = Instant::now() + TIME_MAX;
        loop {
            let members = self.run(&["members"]);
            let line = members
                .lines()
                .find(|line| line.split(' ').next() == Some(name));
            if line.is_some_and(|line| line.contains(text)) {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{name} is not {text}:\n{members}"
            );
        }
    }

    /// The lines of its log since the last call.
    fn log(&self) -> String {
        self.lines.try_iter().collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Serf {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// An agent of Tribune in a pool without a label.
fn start(name: &str, host: u8, key: Option<GossipKey>) -> (Gossip, String) {
    let sockets = GossipSockets::bind(SocketAddr::from(([127, 0, 7, host], 0))).unwrap();
    let address = sockets.address().unwrap();
    let config = PoolConfig {
        label: String::new(),
        keyring: key.into(),
        ..config(name, address)
    };
    (
        Gossip::start(sockets, config, None).unwrap(),
        address.to_string(),
    )
}

#[tokio::test]
#[ignore = "needs serf"]
async fn agents_of_serf_and_tribune_share_a_pool() {
    let serf = Serf::start(1, &[]);
    let (one, at_one) = start("one", 2, None);
    let (two, at_two) = start("two", 3, None);
    // Both ways of joining.
    let joined = one.join(std::slice::from_ref(&serf.address)).await.unwrap();
    assert_eq!((joined.reached.len(), joined.failures), (1, Vec::new()));
    serf.run(&["join", &at_two]);
    for name in ["one", "two", "serf"] {
        wait_for(&one, name, Some(MemberStatus::Alive)).await;
        wait_for(&two, name, Some(MemberStatus::Alive)).await;
        serf.wait_for(name, "alive");
    }
    assert_eq!(one.watch().borrow()["serf"].tags, tags(&[("role", "peer")]));
    serf.wait_for("one", "role=one");

    one.set_tags(tags(&[("dc", "dc2")])).await.unwrap();
    serf.wait_for("one", "dc=dc2");
    serf.run(&["tags", "-set", "zone=a"]);
    let has_tag = |members: &Members| members["serf"].tags.get("zone") == Some("a");
    let mut members = two.watch();
    tokio::time::timeout(TIME_MAX, members.wait_for(has_tag))
        .await
        .unwrap()
        .unwrap();

    // A living member contradicts an operator.
    serf.run(&["force-leave", "one"]);
    serf.wait_for("one", "alive");
    wait_for(&two, "one", Some(MemberStatus::Alive)).await;
    serf.run(&["event", "deploy", "v1"]);
    let log = serf.log();
    assert!(!log.contains("[ERR]"), "{log}");

    // Both contradict the claim that they do not answer.
    let socket = UdpSocket::bind("127.0.7.4:0").unwrap();
    let claim = b"\x03\x83\xa4From\xa1x\xabIncarnation\x09\xa4Node";
    socket
        .send_to(&[&claim[..], b"\xa3one"].concat(), &serf.address)
        .unwrap();
    socket
        .send_to(&[&claim[..], b"\xa4serf"].concat(), &at_one)
        .unwrap();
    drop(two);
    wait_for(&one, "two", Some(MemberStatus::Failed)).await;
    serf.wait_for("two", "failed");
    let log = serf.log();
    assert!(log.contains("Refuting a suspect message"), "{log}");
    assert!(!log.contains("EventMemberFailed: one"), "{log}");
    wait_for(&one, "serf", Some(MemberStatus::Alive)).await;
    one.force_leave("two", false).await.unwrap();
    serf.wait_for("two", "left");

    one.leave().await.unwrap();
    serf.wait_for("one", "left");
}

#[tokio::test]
#[ignore = "needs serf"]
async fn agents_of_serf_fail_leave_and_encrypt() {
    let key = "AAECAwQFBgcICQoLDA0ODw==";
    let serf = Serf::start(11, &[&format!("-encrypt={key}")]);
    let bytes: Vec<u8> = (0..16).collect();
    let (one, at_one) = start("one", 12, GossipKey::new(&bytes));
    let (outsider, _) = start("outsider", 13, None);
    let refused = outsider
        .join(std::slice::from_ref(&serf.address))
        .await
        .unwrap();
    assert_eq!(refused.reached, []);
    one.join(std::slice::from_ref(&serf.address)).await.unwrap();
    wait_for(&one, "serf", Some(MemberStatus::Alive)).await;
    serf.wait_for("one", "alive");
    // Each side changes the keys of both.
    let new = [7; 16];
    let new_text = "BwcHBwcHBwcHBwcHBwcHBw==";
    serf.run(&["keys", &format!("-install={new_text}")]);
    assert_eq!(one.keys.keyring.borrow().keys.len(), 2);
    for (action, key) in [
        (KeyAction::Use, &new[..]),
        (KeyAction::Use, &bytes),
        (KeyAction::Remove, &new),
    ] {
        let key = tribune_state::Secret::new(key.to_vec());
        let request = keys::KeyringRequest {
            action,
            key,
            relay_factor: 1,
            is_local_only: true,
        };
        let report = keys::carry_out(&[(false, &one.keys)], &request)
            .await
            .remove(0);
        assert_eq!(
            (report.nodes, report.messages),
            (2, Default::default()),
            "{action:?}"
        );
    }
    let list = serf.run(&["keys", "-list"]);
    assert!(
        list.contains(key) && list.contains("[2/2]") && !list.contains(new_text),
        "{list}"
    );
    serf.run(&["leave"]);
    wait_for(&one, "serf", Some(MemberStatus::Left)).await;

    let serf = Serf::start(
        11,
        &[&format!("-encrypt={key}"), &format!("-join={at_one}")],
    );
    wait_for(&one, "serf", Some(MemberStatus::Alive)).await;
    drop(serf);
    wait_for(&one, "serf", Some(MemberStatus::Failed)).await;
    assert_eq!(outsider.members().len(), 1);
}
