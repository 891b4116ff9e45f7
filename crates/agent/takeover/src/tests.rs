//! Imports of `testdata/consul-1.8.7`, which a client agent with every kind of service and check
//! left when it was killed. Its configuration declared the service `filed`.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use tempfile::TempDir;
use tribune_agent_core::{
    AgentCore, Change, Effect, Input, Note, REGISTRATIONS_FILE, Request, RequestId, Settings,
};
use tribune_server::DataDirOptions;
use tribune_state::catalog::{CheckRow, NodeRow, ServiceRow};

use super::*;

const SETTINGS: &str = r#"
    node_name = "client-1"
    ports { serf_lan = -1 }
    enable_script_checks = true
    acl { enabled = true, enable_token_persistence = true }
    service {
        name = "filed"
        checks = [{ ttl = "1h" }, { tcp = "127.0.0.1:1", interval = "1s" }]
    }"#;
const WEB_FILE: &str = "services/a2e3a94e0befb3546bfea8a1cb24ac48";
const DB_FILE: &str = "services/d77d5e503ad1439f585ac494268b351b";
const GATEWAY_FILE: &str = "services/3e21ab62fb17400301d9f0156b6c3031";
const SCRIPT_FILE: &str = "checks/3205c0ded576131ea255ad2bd38b0fb2";
const REPORT_FILE: &str = "checks/state/c59b38a58713fa28bd4a03134f9f7254";
/// A minute after the sample was made.
const NOW_WALL_MS: u64 = 1_798_740_380_000;

/// A copy of the sample.
struct Node {
    dir: TempDir,
    config: RuntimeConfig,
}

/// An agent after its start.
struct Agent {
    core: AgentCore,
    services: BTreeMap<String, Arc<ServiceRow>>,
    checks: BTreeMap<String, Arc<CheckRow>>,
}

impl Node {
    fn new() -> Node {
        let dir = tempfile::tempdir().unwrap();
        let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/consul-1.8.7");
        let mut config = Arc::unwrap_or_clone(tribune_fixtures::config(SETTINGS));
        config.role.data_dir = Some(dir.path().to_owned());
        config.role.server = false;
        config.join.disable_keyring_file = false;
        let node = Node { dir, config };
        for (name, content) in files(&sample) {
            node.write(&name, &content);
        }
        // Nothing on this machine can be using that address.
        node.edit("serf/local.snapshot", "127.0.0.2:8301", "127.0.0.1:0");
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn write(&self, name: &str, content: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    fn edit(&self, name: &str, old: &str, new: &str) {
        assert!(self.read(name).contains(old), "{name} lacks {old}");
        self.write(name, &self.read(name).replace(old, new));
    }

    fn let_consul_run(&self) {
        self.edit(
            "serf/local.snapshot",
            "\nclock: 1\n",
            "\nclock: 1\nclock: 2\n",
        );
    }

    /// The warnings, if there was an import.
    fn import(&self) -> Result<Option<Vec<String>>, String> {
        let takeover = Takeover::find(&self.config).unwrap();
        let options = DataDirOptions {
            is_client: true,
            ..DataDirOptions::default()
        };
        let mut dir = DataDir::open(&takeover.own_dir(), &options).unwrap();
        let report = takeover
            .import(&self.config, &mut dir)
            .map_err(|error| error.to_string())?;
        Ok(report.map(|report| report.warnings))
    }

    fn start(&self) -> Agent {
        let settings = Settings {
            declared: self.config.declared.expose().clone(),
            persist: true,
            wall_ms_at_zero: NOW_WALL_MS,
            ..tribune_config::local_service_settings(&self.config, NodeRow::default(), [0; 32])
        };
        let file = self.read(&format!("tribune/{REGISTRATIONS_FILE}"));
        let core = AgentCore::new(settings, file.as_bytes()).unwrap();
        let mut agent = Agent {
            core,
            services: BTreeMap::new(),
            checks: BTreeMap::new(),
        };
        agent.step(Input::Tick);
        agent
    }

    fn stop(&self, agent: Agent) {
        let save = agent.core.stop(None).unwrap();
        save.write_to(&mut tribune_disk::FileDisk::open(&self.path("tribune")).unwrap())
            .unwrap();
    }
}

impl Agent {
    fn step(&mut self, input: Input) {
        for effect in self.core.step(Duration::ZERO, input) {
            assert!(
                !matches!(effect, Effect::Note(Note::NotRestored { .. })),
                "{effect:?}"
            );
            let Effect::Publish(changes) = effect else {
                continue;
            };
            for change in changes {
                match change {
                    Change::Service(id, Some(row)) => _ = self.services.insert(id.to_string(), row),
                    Change::Service(id, None) => _ = self.services.remove(id.as_str()),
                    Change::Check(id, Some(row)) => _ = self.checks.insert(id.to_string(), row),
                    Change::Check(id, None) => _ = self.checks.remove(id.as_str()),
                }
            }
        }
    }

    fn request(&mut self, request: Request) {
        self.step(Input::Request(RequestId(1), Box::new(request)));
    }

    fn service_ids(&self) -> Vec<&str> {
        self.services.keys().map(String::as_str).collect()
    }
}

/// The files below a directory, by their relative path.
fn files(dir: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let path = entry.path();
        if path.is_dir() {
            found.extend(
                files(&path)
                    .into_iter()
                    .map(|(sub, text)| (format!("{name}/{sub}"), text)),
            );
        } else {
            found.insert(name, fs::read_to_string(path).unwrap());
        }
    }
    found
}

#[test]
fn an_import_records_whether_consul_has_run_since_the_boot() {
    use tribune_agent_core::{Downtime, HEARTBEAT_FILE, Heartbeat};
    use tribune_os::clock::{since_boot, unix_time};

    let long_ago = std::time::UNIX_EPOCH + Duration::from_secs(1);
    let just_now = std::time::UNIX_EPOCH + unix_time();
    for (last_run, expected) in [(just_now, Downtime::Brief), (long_ago, Downtime::Reboot)] {
        let node = Node::new();
        let snapshot = fs::File::open(node.path("serf/local.snapshot")).unwrap();
        snapshot.set_modified(last_run).unwrap();
        node.import().unwrap();
        let file = node.read(&format!("tribune/{HEARTBEAT_FILE}"));
        let now = Heartbeat {
            unix_time: unix_time(),
            uptime: since_boot(),
        };
        assert_eq!(
            Downtime::between(Heartbeat::decode(file.as_bytes()).unwrap(), now),
            expected
        );
    }
}

#[test]
fn everything_is_taken_over_and_consuls_files_stay() {
    let node = Node::new();
    let before = files(node.dir.path());
    assert_eq!(node.import(), Ok(Some(Vec::new())));
    let mut after = files(node.dir.path());
    after.retain(|name, _| !name.starts_with("tribune/"));
    assert_eq!(after, before);
    assert!(
        node.read("tribune/identity.json")
            .contains(&node.read("node-id"))
    );
    assert_eq!(
        node.read("tribune/gossip-keys-lan.json"),
        node.read("serf/local.keyring")
    );
    assert_eq!(
        node.read("tribune/known-agents.json"),
        r#"["127.0.0.1:8301"]"#
    );
    let tokens = node.read("tribune/acl-tokens.json");
    assert!(
        tokens.contains(r#""agent_recovery":"sample-agent_master""#),
        "{tokens}"
    );

    let mut agent = node.start();
    let all = [
        "db",
        "db-proxy",
        "filed",
        "gateway",
        "web-1",
        "web-1-sidecar-proxy",
    ];
    assert_eq!(agent.service_ids(), all);
    let summary = |(id, row): (&String, &Arc<CheckRow>)| {
        format!("{id} {} {} {:?}", row.kind, row.status.as_str(), row.notes)
    };
    let checks: Vec<String> = agent.checks.iter().map(summary).collect();
    assert_eq!(checks.len(), 16);
    for expected in [
        r#"_node_maintenance maintenance critical "kernel""#,
        r#"_service_maintenance:db maintenance critical "disk""#,
        r#"alias alias critical """#,
        r#"docker docker critical """#,
        r#"expired ttl critical """#,
        r#"grpc grpc critical """#,
        r#"script script critical """#,
        r#"service:db tcp passing """#,
        r#"service:filed:1 ttl warning """#,
        r#"service:web-1:1 http critical "note""#,
        r#"service:web-1:2 ttl passing """#,
    ] {
        assert!(
            checks.iter().any(|check| check == expected),
            "{expected} in {checks:#?}"
        );
    }
    assert_eq!(
        agent.core.caller_of_check(&"service:db".into()).expose(),
        "sample-management"
    );
    agent.request(Request::DeregisterService("web-1".into()));
    assert_eq!(
        agent.service_ids(),
        all[..4],
        "a sidecar goes with its service"
    );
}

#[test]
fn after_another_run_of_consul_only_its_changes_count() {
    let node = Node::new();
    node.import().unwrap();
    let mut agent = node.start();
    agent.request(Request::DeregisterService("web-1".into()));
    agent.request(Request::DeregisterService("db".into()));
    let definition = tribune_api::agent::ServiceDefinition::new("of-tribune", 1).into();
    agent.request(Request::RegisterService {
        definition,
        replace_existing_checks: false,
    });
    node.stop(agent);
    node.edit(
        "tribune/acl-tokens.json",
        "sample-replication",
        "set-by-tribune",
    );
    node.write("tribune/gossip-keys-lan.json", "rotated");
    assert_eq!(node.import(), Ok(None));

    node.let_consul_run();
    node.write(
        "services/new",
        &node
            .read(GATEWAY_FILE)
            .replace(":\"gateway", ":\"of-consul"),
    );
    fs::remove_file(node.path(GATEWAY_FILE)).unwrap();
    let registered_again = fs::File::options()
        .write(true)
        .open(node.path(DB_FILE))
        .unwrap();
    registered_again
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    node.edit("acl-tokens.json", "sample-agent_master", "set-by-consul");
    let warnings = node.import().unwrap().unwrap();
    assert!(
        warnings
            .concat()
            .contains("service \"web-1\" is not taken over"),
        "{warnings:?}"
    );

    let agent = node.start();
    assert_eq!(
        agent.service_ids(),
        ["db", "db-proxy", "filed", "of-consul", "of-tribune"]
    );
    assert!(agent.checks.contains_key("service:db"));
    let tokens = node.read("tribune/acl-tokens.json");
    assert!(
        tokens.contains("set-by-tribune") && tokens.contains("set-by-consul"),
        "{tokens}"
    );
    assert_eq!(node.read("tribune/gossip-keys-lan.json"), "rotated");
}

#[test]
fn consuls_files_may_be_deleted_afterwards() {
    let node = Node::new();
    node.import().unwrap();
    fs::remove_dir_all(node.path("services")).unwrap();
    assert_eq!(node.import(), Ok(None));
    fs::remove_dir_all(node.path("serf")).unwrap();
    fs::remove_file(node.path("node-id")).unwrap();
    assert_eq!(node.import(), Ok(None));
    assert_eq!(node.start().services.len(), 6);
}

#[test]
fn each_damaged_file_is_named_and_nothing_is_imported() {
    let node = Node::new();
    let damaged = [
        WEB_FILE,
        SCRIPT_FILE,
        "node-id",
        "acl-tokens.json",
        "serf/local.keyring",
    ];
    let originals = damaged.map(|name| (name, node.read(name)));
    for (name, text) in &originals {
        node.write(name, text.get(..text.len() - 3).unwrap());
    }
    let error = node.import().unwrap_err();
    assert!(damaged.iter().all(|name| error.contains(name)), "{error}");
    assert!(error.contains("agent: 5 errors occurred:\n\t* "), "{error}");
    assert!(!error.contains("sample-"), "{error}");
    assert!(!node.path("tribune/registrations").exists());
    for (name, text) in &originals {
        node.write(name, &format!("\u{feff}{text}\r\n"));
    }
    assert_eq!(node.import(), Ok(Some(Vec::new())));
}

#[test]
fn whatever_is_left_out_gets_a_warning() {
    let node = Node::new();
    node.write("auto-config.json", "{}");
    node.write("services/configs/0a", "{}");
    node.write("services/0a-1b.tmp", "{");
    node.write(REPORT_FILE, "");
    node.edit(
        WEB_FILE,
        r#""Port":80,"W"#,
        r#""Unused":{"A":""},"Namespace":"a","Port":80,"W"#,
    );
    node.edit(
        SCRIPT_FILE,
        r#""ProxyHTTP":"""#,
        r#""ProxyHTTP":"x","H2PING":"","UDP":"""#,
    );
    node.edit("acl-tokens.json", "\"replication\"", "\"future\"");
    node.edit("serf/local.snapshot", "event-clock: 2", "leave");
    let warnings = node.import().unwrap().unwrap();
    let subjects = [
        "auto-config",
        "left the",
        REPORT_FILE,
        "future",
        "0a-1b.tmp",
        "Namespace",
    ];
    assert_eq!(warnings.len(), subjects.len(), "{warnings:#?}");
    for (warning, subject) in warnings.iter().zip(subjects) {
        assert!(warning.contains(subject), "{warning} lacks {subject}");
    }
    assert_eq!(node.read("tribune/known-agents.json"), "[]");
}

#[test]
fn an_agent_that_still_runs_is_noticed() {
    let node = Node::new();
    let gossip = UdpSocket::bind("127.0.0.1:0").unwrap();
    node.edit(
        "serf/local.snapshot",
        "127.0.0.1:0",
        &gossip.local_addr().unwrap().to_string(),
    );
    assert!(
        node.import()
            .unwrap_err()
            .starts_with("a Consul agent still runs")
    );
    assert!(
        Takeover::find(&node.config)
            .unwrap()
            .rehearse(&node.config)
            .unwrap()
            .is_empty()
    );
}

#[test]
fn only_a_client_takes_over_and_only_from_a_client() {
    let mut node = Node::new();
    let mut config = node.config.clone();
    Takeover::find(&config).unwrap().configure(&mut config);
    assert_eq!(
        (config.role.data_dir, &*config.join.label),
        (Some(node.path("tribune")), "")
    );
    node.config.role.server = true;
    assert!(Takeover::find(&node.config).is_none());
    node.config.role.server = false;
    node.write("raft/raft.db", "");
    assert!(Takeover::find(&node.config).is_none());
}

proptest! {
    #[test]
    fn a_damaged_service_is_refused_or_has_an_id(at: prop::sample::Index, byte: u8) {
        let mut bytes =
            include_bytes!("../testdata/consul-1.8.7/services/7b02abd71ae6b9cf71decf7dacefea31")
                .to_vec();
        *at.get_mut(&mut bytes) = byte;
        if let Ok(service) = registrations::service(&bytes) {
            prop_assert!(!service.item.definition.id.is_empty());
        }
    }
}
