//! A cluster from the folders of `setup`, and what its network shows.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use tribune_testkit::Process;

use super::*;
use crate::support::network::Network;

const OTHER_ID: &str = "11111111-2222-3333-4444-555555555555";

/// Runs `setup`, and returns the management token if it shows one.
pub fn setup(folder: &Path, servers: &[Ipv4Addr], more: &str) -> Option<String> {
    let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    let output = run(
        folder,
        &format!("setup -servers={} -out=out{more}", servers.join(",")),
    );
    output
        .split_once("CONSUL_HTTP_TOKEN=")
        .and_then(|(_, rest)| rest.lines().next())
        .map(str::to_owned)
}

pub fn folder_of(folder: &Path, server: Ipv4Addr) -> PathBuf {
    folder.join(format!("out/server-{server}").replace('.', "-"))
}

/// `before` is a program that starts the agent, with its arguments.
pub fn start(before: &[&str], folder: &Path, ip: Ipv4Addr, more: &[&str]) -> Agent {
    let program = program_path();
    let mut run = command(before.first().map_or(program.as_path(), Path::new));
    run.args(before.iter().skip(1))
        .args(before.first().map(|_| &program));
    run.arg("agent")
        .arg(format!("-config-dir={}", folder.display()))
        .args(more);
    Agent::spawn("agent", &mut run, (ip, 8500).into(), None).expect("it starts")
}

pub fn start_client(before: &[&str], folder: &Path, ip: Ipv4Addr, name: &str) -> Agent {
    let data = folder.join(ip.to_string());
    let flags = [
        format!("-node={name}"),
        format!("-bind={ip}"),
        format!("-client={ip}"),
        format!("-data-dir={}", data.display()),
    ];
    start(
        before,
        &folder.join("out/clients"),
        ip,
        &flags.each_ref().map(String::as_str),
    )
}

/// The files below a folder.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder)
        .expect("a folder")
        .map(|it| it.expect("a file").path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs loopback addresses besides 127.0.0.1"
)]
fn the_folders_form_a_closed_cluster_that_can_grow() {
    let dir = temp_dir();
    let ip = |host| Ipv4Addr::new(127, 0, 26, host);
    let dir = dir.path();
    let first = [1, 2, 3].map(ip);
    let root = setup(dir, &first, " -days=40").unwrap();
    let ca_key = std::fs::read_to_string(dir.join("out/ca/ca-key.pem")).unwrap();
    for file in files(&dir.join("out")) {
        assert_eq!(
            file.metadata().unwrap().permissions().mode() & 0o777,
            0o600,
            "{file:?}"
        );
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(
            text.contains(&root),
            file.ends_with("first-tokens.json"),
            "{file:?}"
        );
        assert_eq!(
            text.contains(&ca_key),
            file.ends_with("ca/ca-key.pem"),
            "{file:?}"
        );
    }
    let mut servers = first.map(|ip| start(&[], &folder_of(dir, ip), ip, &["-hardened"]));
    for (server, ip) in servers.iter_mut().zip(first) {
        server.process.wait_for_log("deleted their file").unwrap();
        assert!(
            !folder_of(dir, ip)
                .join("secrets/first-tokens.json")
                .exists()
        );
        assert!(!server.process.log().contains("is open to"));
    }
    let plan: serde_json::Value =
        serde_json::from_slice(&std::fs::read(dir.join("out/ca/setup.json")).unwrap()).unwrap();
    eventually(
        servers[1].http,
        plan["recovery_token"].as_str().unwrap(),
        "PUT",
        "/v1/agent/reload",
        "",
    );
    let http = servers[0].http;
    assert_eq!(
        send(http, "", "PUT", "/v1/acl/bootstrap", "")
            .unwrap()
            .status,
        403
    );
    let client = start_client(&[], dir, ip(11), "Web.example");
    eventually(
        client.http,
        &root,
        "PUT",
        "/v1/agent/service/register",
        r#"{"Name":"web"}"#,
    );
    await_text(http, &root, "/v1/catalog/service/web", "Web.example");
    await_text(
        http,
        &root,
        "/v1/catalog/node/Web.example",
        "consul-version",
    );

    let config = std::fs::read_to_string(dir.join("out/clients/agent.hcl")).unwrap();
    let shared = config
        .split("token = \"")
        .nth(1)
        .unwrap()
        .split('"')
        .next()
        .unwrap();
    let own = std::fs::read_to_string(dir.join("127.0.26.11/node-token")).unwrap();
    let register = |token, node| {
        let body = json!({ "Node": node, "SkipNodeUpdate": true }).to_string();
        send(client.http, token, "PUT", "/v1/catalog/register", &body)
            .unwrap()
            .status
    };
    assert_eq!(
        [
            register(&own, "Web.example"),
            register(&own, "db"),
            register(shared, "db")
        ],
        [200, 403, 403]
    );
    assert_eq!(
        send(http, shared, "GET", "/v1/catalog/nodes", "")
            .unwrap()
            .text()
            .trim(),
        "[]"
    );
    let readmit = format!("operator readmit -http-addr={http} -token={root} web.example");
    assert!(
        try_run(dir, &readmit)
            .unwrap_err()
            .contains("seems to work")
    );
    crate::stop(client);
    let mut thief = start_client(&[], dir, ip(12), "Web.example");
    thief
        .process
        .wait_for_log("\"Web.example\" is already taken")
        .unwrap();
    run(dir, &readmit);
    thief.process.wait_for_log("got a certificate").unwrap();
    let external = json!({ "Node": "db", "ID": OTHER_ID, "Address": "db.example" }).to_string();
    eventually(http, &root, "PUT", "/v1/catalog/register", &external);
    start_client(&[], dir, ip(13), "db")
        .process
        .wait_for_log("\"db\" is already taken")
        .unwrap();

    let certificate = || std::fs::read(folder_of(dir, ip(1)).join("secrets/server.pem")).unwrap();
    let before = certificate();
    assert_eq!(setup(dir, &[ip(4)], ""), None);
    assert_ne!(certificate(), before, "it was to end soon");
    assert!(run(dir, "setup -out=out").starts_with("Nothing to do"));
    eventually(http, &root, "PUT", "/v1/agent/reload", "");
    let fourth = start(&[], &folder_of(dir, ip(4)), ip(4), &[]);
    await_text(fourth.http, &root, "/v1/catalog/services?stale", "consul");
    await_text(
        http,
        &root,
        "/v1/operator/raft/configuration",
        "server-127-0-26-4",
    );
}

#[test]
fn a_later_run_repairs_a_key_and_never_makes_another_cluster() {
    let dir = temp_dir();
    let server = Ipv4Addr::new(10, 0, 0, 1);
    let dir = dir.path();
    let read = |file: PathBuf| std::fs::read_to_string(file).expect("a file");
    setup(dir, &[server], "");
    std::fs::write(
        folder_of(dir, server).join("secrets/server-key.pem"),
        "junk",
    )
    .unwrap();
    assert!(run(dir, "setup -out=out").contains("renewed"));
    assert!(
        try_run(dir, "setup -out=out -encrypt=AAAA")
            .unwrap_err()
            .contains("16 or 32 bytes")
    );
    run(dir, &format!("setup -out=out -encrypt={NEW_KEY}"));
    std::fs::remove_file(dir.join("out/ca/setup.json")).unwrap();
    assert!(
        try_run(dir, "setup -servers=10.0.0.1 -out=out")
            .unwrap_err()
            .contains("restore that file")
    );
    for folder in [folder_of(dir, server), dir.join("out/clients")] {
        assert!(read(folder.join("agent.hcl")).contains(NEW_KEY));
    }
}

#[test]
fn a_new_gossip_key_names_the_files_that_it_could_not_change() {
    let dir = temp_dir();
    let dir = dir.path();
    run(dir, "setup -out=out -servers=a");
    let of_server = dir.join("out/server-a/agent.hcl");
    let edited_on_windows = std::fs::read_to_string(&of_server)
        .unwrap()
        .replace('\n', "\r\n");
    std::fs::write(&of_server, format!("\u{feff}{edited_on_windows}")).unwrap();
    let of_clients = dir.join("out/clients/agent.hcl");
    let without_key = "# The gossip key is in another file.\ndatacenter = \"dc1\"\n";
    std::fs::write(&of_clients, without_key).unwrap();

    let said = run(dir, &format!("setup -out=out -encrypt={NEW_KEY}"));

    assert!(said.contains("found no `encrypt` setting"), "{said}");
    assert!(
        said.contains("clients") && !said.contains("server-a"),
        "{said}"
    );
    assert!(
        std::fs::read_to_string(&of_server)
            .unwrap()
            .contains(NEW_KEY)
    );
    assert_eq!(std::fs::read_to_string(&of_clients).unwrap(), without_key);
}

#[test]
fn a_company_ca_stays_and_signs_the_servers_again() {
    let dir = temp_dir();
    let servers = [1, 2].map(|host| Ipv4Addr::new(10, 0, 0, host));
    let (dir, folder) = (dir.path(), folder_of(dir.path(), servers[0]));
    setup(dir, &servers, "");
    run(dir, "tls ca create -common-name=Corp -days=50");
    for file in ["ca.pem", "ca-key.pem"] {
        std::fs::copy(
            dir.join(format!("consul-agent-{file}")),
            dir.join("out/ca").join(file),
        )
        .unwrap();
    }
    run(dir, "setup -out=out");
    let read = |file| std::fs::read(dir.join(file)).unwrap();
    assert_eq!(read("out/ca/ca.pem"), read("consul-agent-ca.pem"));
    run(&folder, "validate .");
    std::fs::remove_file(folder.join("secrets/ca.pem")).unwrap();
    assert!(run(&folder, "validate .").contains("were not checked"));
}

#[test]
fn all_folders_follow_replaced_servers_and_win_over_the_sample_file() {
    let dir = temp_dir();
    let ip = |host| Ipv4Addr::new(10, 0, 0, host);
    let dir = dir.path();
    setup(dir, &[1, 2].map(ip), "");
    let edited = dir.join("out/clients/agent.hcl");
    let text = std::fs::read_to_string(&edited).unwrap();
    std::fs::write(edited, text.replace("\"]", "\",\r\n] # ours")).unwrap();
    setup(dir, &[ip(3)], " -remove=10.0.0.1");
    assert!(
        try_run(dir, "setup -out=out -remove=10.0.0.1")
            .unwrap_err()
            .contains("not a server")
    );
    let all_at_once = try_run(
        dir,
        "setup -out=out -servers=10.0.0.4 -remove=10.0.0.2,10.0.0.3",
    );
    assert!(
        all_at_once
            .unwrap_err()
            .contains("no server that has the data")
    );
    for folder in [folder_of(dir, ip(2)), dir.join("out/clients")] {
        let config = std::fs::read_to_string(folder.join("agent.hcl")).unwrap();
        assert!(
            config.contains(r#"retry_join = ["10.0.0.2", "10.0.0.3"]"#),
            "{config}"
        );
        std::fs::write(
            folder.join("tribune.hcl"),
            include_str!("../../../../../packaging/tribune.hcl"),
        )
        .unwrap();
        let said = run(&folder, "validate .");
        assert_eq!(
            said.contains("expecting 2 servers"),
            !folder.ends_with("clients"),
            "{said}"
        );
        assert!(said.contains("bind_addr are ignored"), "{said}");
        std::fs::create_dir(folder.join("data")).unwrap();
        assert!(run(&folder, "validate .").contains("data_dir are ignored"));
    }
}

#[test]
fn the_advice_for_a_removed_server_holds_whether_or_not_it_has_left() {
    let dir = temp_dir();
    run(dir.path(), "setup -out=out -servers=a,b,c,d");
    let said = run(dir.path(), "setup -out=out -remove=d");
    let advice = "Removed d from the configuration. Delete its directory server-d.\n\
                  If the server is still in the cluster, run `tribune leave` on it, or\n\
                  `tribune force-leave server-d` on another machine if it has failed.\n";
    assert!(said.contains(advice), "{said}");
}

#[test]
fn removing_servers_lowers_bootstrap_expect_but_never_to_one() {
    let dir = temp_dir();
    let ip = |host| Ipv4Addr::new(10, 0, 0, host);
    let (dir, folder) = (dir.path(), folder_of(dir.path(), ip(1)));
    let config = || std::fs::read_to_string(folder.join("agent.hcl")).unwrap();
    setup(dir, &[1, 2, 3, 4, 5].map(ip), "");
    let said = run(dir, "setup -out=out -remove=10.0.0.4,10.0.0.5");
    assert!(
        said.contains("bootstrap_expect is now 3") && said.contains("restart"),
        "{said}"
    );
    assert!(config().contains("\nbootstrap_expect = 3\n"));
    let said = run(dir, "setup -out=out -remove=10.0.0.2,10.0.0.3");
    assert!(said.contains("bootstrap_expect is no longer set"), "{said}");
    assert!(!config().contains("bootstrap_expect"));
    run(&folder, "validate .");
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs loopback addresses besides 127.0.0.1"
)]
fn before_the_first_election_the_status_says_that_there_is_no_leader() {
    let dir = temp_dir();
    let ips = [21, 22, 23].map(|host| Ipv4Addr::new(127, 0, 26, host));
    let root = setup(dir.path(), &ips, "").unwrap();
    let server = start(&[], &folder_of(dir.path(), ips[0]), ips[0], &[]);
    for token in [root.as_str(), ""] {
        await_text(server.http, token, "/v1/status/problems", "no-leader");
    }
}

#[test]
#[ignore = "needs root, ip, nft and tcpdump"]
fn a_recording_of_the_network_has_no_planted_text() {
    let network = Network::make(4).expect("network namespaces with nft");
    let dir = temp_dir();
    let ips = [0, 1, 2, 3].map(|host| network.address(host));
    let root = setup(dir.path(), &ips[..3], "").unwrap();
    let hosts = 0..4;
    let enter = |host| format!("--net={}", network.namespace(host));
    let file = |host| dir.path().join(format!("{host}.pcap"));
    // The test itself uses HTTP.
    let record = |host| {
        let mut run = command("nsenter");
        run.arg(enter(host))
            .args("tcpdump -Z root -U --immediate-mode -B 32768 -i eth0 -w".split(' '));
        let mut process =
            Process::spawn("tcpdump", run.arg(file(host)).arg("not port 8500"), None).unwrap();
        process
            .wait_for_log("listening on")
            .map(|_| process)
            .unwrap()
    };
    let _recordings: Vec<_> = hosts.clone().map(record).collect();
    let agent = |host: usize| match (["nsenter", &enter(host)], ips[host]) {
        (before, ip) if host == 3 => start_client(&before, dir.path(), ip, "planted-node"),
        (before, ip) => start(
            &before,
            &folder_of(dir.path(), ip),
            ip,
            &[&format!("-client={ip}")],
        ),
    };
    let agents: Vec<_> = hosts.clone().map(agent).collect();
    let write = |method, path, body: &str| eventually(agents[3].http, &root, method, path, body);
    write("PUT", "/v1/kv/planted-key", &"planted-value ".repeat(5000));
    write(
        "PUT",
        "/v1/agent/service/register",
        r#"{"Name":"planted-service"}"#,
    );
    write("PUT", "/v1/event/fire/planted-event", "planted-payload");
    write(
        "POST",
        "/v1/operator/keyring",
        &json!({ "Key": "cGxhbnRlZC1wbGFudGVkLQ==" }).to_string(),
    );
    let token = write("PUT", "/v1/acl/token", r#"{"Description":"planted-token"}"#);
    for host in hosts {
        await_text(
            agents[host].http,
            &root,
            "/v1/catalog/services?stale",
            "planted-service",
        );
        // Plain text shows that the recording works, and has come this far.
        UdpSocket::bind("0.0.0.0:0")
            .unwrap()
            .send_to(b"last packet", (ips[host], 9))
            .unwrap();
        let recorded = || String::from_utf8_lossy(&std::fs::read(file(host)).unwrap()).into_owned();
        wait_until_equal("the last packet", &true, || {
            Ok(recorded().contains("last packet"))
        })
        .unwrap();
        assert!(
            file(host).metadata().unwrap().len() > 70_000,
            "the value has passed"
        );
        for text in [
            "planted",
            &root,
            token["SecretID"].as_str().unwrap(),
            "PRIVATE KEY",
        ] {
            assert!(!recorded().contains(text), "{text} at host {host}");
        }
    }
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs loopback addresses besides 127.0.0.1"
)]
fn a_second_datacenter_finds_the_services_of_the_first_and_can_become_the_primary() {
    let dir = temp_dir();
    let ip = |host| Ipv4Addr::new(127, 0, 44, host);
    let east = dir.path().join("east");
    let west = dir.path().join("west");
    let root = setup(&east, &[ip(1)], "").unwrap();
    let add = format!(
        "setup -primary=../east/out -datacenter=west -servers={} -out=out",
        ip(2)
    );
    let secret = run(&west, &add)
        .split_once("-secret=")
        .unwrap()
        .1
        .trim()
        .to_owned();
    let [home, _far] = [(&east, 1), (&west, 2)]
        .map(|(dir, host)| start(&[], &folder_of(dir, ip(host)), ip(host), &[]));
    let token = json!({ "SecretID": secret, "Policies": [{ "Name": "global-management" }] });
    eventually(home.http, &root, "PUT", "/v1/acl/token", &token.to_string());
    let client = start_client(&[], &west, ip(12), "web");
    await_text(client.http, &root, "/v1/catalog/node/web", "consul-version");
    let lookup =
        || tribune_testkit::recording::dig((ip(12), 8600).into(), "consul.service.dc1.consul A");
    wait_until_equal("DNS", &true, || {
        Ok(lookup()?.concat().contains("A 127.0.44.1"))
    })
    .unwrap();

    let demote = "setup -out=out -primary=../west/out";
    assert!(
        try_run(&east, demote)
            .unwrap_err()
            .contains("directory of a secondary")
    );
    run(&west, "setup -out=out -primary=out");
    let advice = run(&east, &format!("{demote} -servers={}", ip(3)));
    let (_, rest) = advice.split_once("-secret=").unwrap();
    let secret = rest.lines().next().unwrap();
    assert!(
        advice.contains(&format!("replication = {secret:?}")),
        "{advice}"
    );
    let config = std::fs::read_to_string(folder_of(&east, ip(3)).join("agent.hcl")).unwrap();
    assert!(
        config.contains(r#"primary_datacenter = "west""#),
        "{config}"
    );
}

#[test]
fn setup_says_that_the_ui_is_off_and_how_to_turn_it_on() {
    let folder = temp_dir();
    let output = run(folder.path(), "setup -servers=127.0.0.1 -out=cluster");
    assert!(output.contains("The web UI is off"), "{output}");
    assert!(output.contains("start an agent with -ui"), "{output}");
}
