//! The commands against agents whose answers never change.

use std::cell::Cell;
use std::io::{empty, sink};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tribune_api::operator::mode::{ConsulServer, ModeServer, PATH};
use tribune_cli_base::flags;

use super::*;
use crate::testing::{agent, client};

const RAFT_PATH: &str = "/v1/operator/raft/configuration";
const HEALTH_PATH: &str = "/v1/operator/autopilot/health";
const KEYS_PATH: &str = "/v1/operator/keyring?local-only=true";

/// The cluster has the server `own`, and one of Consul's agents needs it.
fn cluster(mode: Mode) -> ModeReport {
    let servers = vec![server("own")];
    ModeReport {
        mode,
        has_leader: true,
        servers,
        consul_clients: 1,
        ..ModeReport::default()
    }
}

fn server(name: &str) -> ModeServer {
    let name = name.to_owned();
    let address = String::new();
    ModeServer {
        name,
        address,
        alive: true,
        offered: true,
        serves_consul_agents: true,
    }
}

/// Returns the command's error, if any, and the progress that the journal has afterwards.
fn outcome(
    (command, own_flags): (&Command, &str),
    report: &ModeReport,
    progress: Option<Progress>,
) -> (String, Option<Progress>) {
    let tribune = agent(json!({ PATH: report, RAFT_PATH: { "Servers": [{ "Node": "own" }] } }));
    let journal = progress.map(|progress| Journal {
        progress,
        ..Journal::default()
    });
    run_against(
        (command, own_flags),
        Agents {
            tribune,
            consul: agent(Value::Null),
        },
        journal,
    )
}

struct Agents {
    tribune: SocketAddr,
    consul: SocketAddr,
}

fn run_against(
    command: (&Command, &str),
    agents: Agents,
    journal: Option<Journal>,
) -> (String, Option<Progress>) {
    let (error, after) = error_and_journal(command, agents, journal);
    (error, after.map(|journal| journal.progress))
}

fn error_and_journal(
    (command, own_flags): (&Command, &str),
    Agents { tribune, consul }: Agents,
    journal: Option<Journal>,
) -> (String, Option<Journal>) {
    let temporary = tempfile::tempdir().unwrap();
    let mut words: Vec<_> = own_flags.split_whitespace().map(String::from).collect();
    words.extend([
        "-timeout=1ms".to_owned(),
        format!("-tribune-addr={tribune}"),
        format!("-http-addr={consul}"),
        format!("-dir={}", temporary.path().display()),
    ]);
    let flags = flags::parse(&command.all_flags(), &words).unwrap();
    // Only the command takes the directory's lock: a process that another test forks inherits it.
    let path = temporary.path().join(JOURNAL);
    if let Some(journal) = journal {
        std::fs::write(&path, serde_json::to_vec(&journal).unwrap()).unwrap();
    }
    let Run::Flags(run) = command.run else {
        panic!("a command with flags")
    };
    let result = run(
        &mut Console::for_test(sink(), sink(), empty(), |_| None),
        &flags,
    );
    let error = result
        .err()
        .map(|failure| failure.text.unwrap())
        .unwrap_or_default();
    let journal = std::fs::read(path).ok();
    (
        error,
        journal.map(|bytes| serde_json::from_slice(&bytes).unwrap()),
    )
}

#[track_caller]
fn assert_refused(
    command: (&Command, &str),
    report: &ModeReport,
    progress: Option<Progress>,
    words: &str,
) {
    let (error, after) = outcome(command, report, progress);
    assert!(error.contains(words), "{progress:?}: {error:?}");
    assert_eq!(after, progress);
}

const UNDO: (&Command, &str) = (&COMMAND, "-undo -force");
const MOVE: (&Command, &str) = (&crate::run::COMMAND, "-force");

#[test]
fn an_undo_neither_begins_nor_reports_success_without_a_leader() {
    for (mode, progress) in [
        (Mode::Serving, None),
        (Mode::Standby, Some(Progress::Pausing)),
        (Mode::Withdrawn, Some(Progress::Copied)),
        (Mode::Withdrawn, Some(Progress::Joined)),
    ] {
        let leaderless = ModeReport {
            has_leader: false,
            ..cluster(mode)
        };
        assert_refused(UNDO, &leaderless, progress, "knows no leader");
        assert_eq!(
            outcome(UNDO, &cluster(mode), progress),
            (String::new(), None)
        );
    }
}

#[test]
fn no_command_reports_success_unless_a_server_of_its_own_cluster_offers_itself() {
    let report = ModeReport {
        servers: vec![
            ModeServer {
                offered: false,
                ..server("own")
            },
            server("stray"),
        ],
        restored_backup_index: Some(1),
        ..cluster(Mode::Serving)
    };
    for (command, progress) in [(MOVE, None), (UNDO, None), (UNDO, Some(Progress::Pausing))] {
        let (error, _) = outcome(command, &report, progress);
        assert!(
            error.contains("none of its servers offers itself"),
            "{progress:?}: {error:?}"
        );
    }
}

#[test]
fn no_gap_begins_while_the_pool_has_another_tribune_cluster() {
    for (command, mode, progress) in [
        (MOVE, Mode::Withdrawn, None),
        ((&COMMAND, "-prepare"), Mode::Serving, None),
        (
            (&COMMAND, "-force"),
            Mode::Serving,
            Some(Progress::Prepared),
        ),
        (UNDO, Mode::Withdrawn, Some(Progress::Joined)),
    ] {
        for alive in [true, false] {
            let servers = vec![
                server("own"),
                ModeServer {
                    alive,
                    ..server("stray")
                },
            ];
            assert_refused(
                command,
                &ModeReport {
                    servers,
                    ..cluster(mode)
                },
                progress,
                ": stray.",
            );
        }
    }
}

#[test]
fn a_move_is_refused_during_a_way_back_from_any_directory() {
    for progress in [None, Some(Progress::Pausing)] {
        assert_refused(MOVE, &cluster(Mode::Standby), progress, "`migrate back`");
    }
}

#[test]
fn without_a_way_back_a_cluster_in_standby_points_to_the_move() {
    for own_flags in ["", "-prepare", "-undo"] {
        assert_refused(
            (&COMMAND, own_flags),
            &cluster(Mode::Withdrawn),
            None,
            "`migrate run`",
        );
    }
}

#[tokio::test]
async fn a_server_that_is_lost_in_the_gap_is_named() {
    let mut servers = Servers::from([("running".to_owned(), agent(Value::Null))]);
    assert_eq!(fresh::warning_of_absent(&servers).await, None);
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    servers.insert("lost".to_owned(), closed.local_addr().unwrap());
    assert!(
        fresh::warning_of_absent(&servers)
            .await
            .unwrap()
            .contains("do not run: lost.")
    );
}

#[tokio::test]
async fn empty_servers_cannot_replace_those_that_got_the_data() {
    let consul = client(agent(
        json!({ RAFT_PATH: { "Servers": [{ "ID": "new" }] } }),
    ));
    for (progress, is_refused) in [
        (Progress::Pausing, false),
        (Progress::Copied, true),
        (Progress::Joined, true),
    ] {
        let mut journal = Journal {
            progress,
            server_ids: vec!["old".into()],
            ..Journal::default()
        };
        assert_eq!(
            is_taken_for_wiped(&consul, &mut journal).await,
            is_refused,
            "{progress:?}"
        );
    }
}

async fn is_taken_for_wiped(consul: &Client, journal: &mut Journal) -> bool {
    let adopted = fresh::adopt(
        consul,
        &AgentInfo::default(),
        &ModeReport::default(),
        journal,
    )
    .await;
    adopted.is_err_and(|error| {
        error
            .into_failure()
            .text
            .unwrap()
            .contains("These are not the Consul")
    })
}

#[tokio::test]
async fn servers_with_the_same_ids_need_the_marker_of_this_way_back() {
    use Progress::{Copied, Joined};
    // Servers with a client agent among their members are in the pool.
    for (progress, is_marked, marker_of, other_member, is_refused) in [
        (Joined, true, "this", "node", false),
        (Joined, true, "earlier", "node", true),
        (Copied, true, "earlier", "consul", true),
        (Copied, false, "earlier", "consul", false),
        (Copied, false, "earlier", "node", true),
        (Copied, false, "this", "node", false),
        (Joined, false, "earlier", "consul", true),
    ] {
        let consul = client(agent(json!({
            RAFT_PATH: { "Servers": [{ "ID": "fixed" }] },
            "/v1/query": [{ "ID": "1", "Name": marker::name(marker_of) }],
            "/v1/agent/members": [{ "Tags": { "role": other_member } }],
        })));
        let id = "this".to_owned();
        let server_ids = vec!["fixed".to_owned()];
        let mut journal = Journal {
            id,
            server_ids,
            progress,
            is_marked,
            ..Journal::default()
        };
        assert_eq!(
            is_taken_for_wiped(&consul, &mut journal).await,
            is_refused,
            "{journal:?}"
        );
    }
}

/// The error of a run that continues in the gap. Consul refuses all changes, which ends that run.
fn continued(progress: Progress, mode: Mode, mut consul: Value) -> String {
    let keys = json!([{ "Keys": { "of-pool": 1 } }]);
    let tribune = agent(json!({
        PATH: cluster(mode), KEYS_PATH: keys, "/v1/agent/self": {}, "/v1/agent/members": [],
    }));
    consul[RAFT_PATH] = json!({ "Servers": [{ "ID": "known" }] });
    consul["/v1/query"] = json!([{ "ID": "1", "Name": marker::name("") }]);
    let temporary_key = Some("temporary".into());
    let server_ids = vec!["known".into()];
    let journal = Journal {
        progress,
        temporary_key,
        server_ids,
        ..Journal::default()
    };
    run_against(
        (&COMMAND, ""),
        Agents {
            tribune,
            consul: agent(consul),
        },
        Some(journal),
    )
    .0
}

fn member(role: &str) -> Value {
    json!({ "Tags": { "role": role, "build": "1.8.7:" } })
}

#[test]
fn servers_that_were_wiped_in_the_gap_get_the_keys_of_the_pool_again() {
    for (key, expected) in [("temporary", true), ("of-pool", false)] {
        let consul = json!({
            HEALTH_PATH: {},
            KEYS_PATH: [{ "Keys": { key: 1 } }],
            "/v1/agent/members": [member("consul")],
        });
        let error = continued(Progress::Pausing, Mode::Standby, consul);
        assert_eq!(
            error.contains("Cannot change the gossip keys"),
            expected,
            "{key}: {error}"
        );
    }
}

#[test]
fn a_run_that_ends_during_a_copy_has_already_forgotten_the_marker() {
    let keys = json!([{ "Keys": { "of-pool": 1 } }]);
    // This Tribune has no snapshot to give, which ends the run.
    let tribune = agent(json!({
        PATH: cluster(Mode::Standby),
        KEYS_PATH: keys,
        "/v1/agent/self": {},
        "/v1/agent/members": [],
        "/v1/catalog/nodes": [],
        "/v1/session/list": [],
    }));
    let consul = agent(json!({
        HEALTH_PATH: {},
        KEYS_PATH: keys,
        RAFT_PATH: { "Servers": [{ "ID": "known" }] },
        "/v1/agent/members": [member("consul")],
        "/v1/query": [{ "ID": "1", "Name": marker::name("") }],
    }));
    let journal = Journal {
        progress: Progress::Copied,
        is_marked: true,
        server_ids: vec!["known".into()],
        ..Journal::default()
    };
    let agents = Agents { tribune, consul };
    let (error, after) = error_and_journal((&COMMAND, ""), agents, Some(journal));
    assert!(error.contains("snapshot"), "{error}");
    assert!(!after.unwrap().is_marked);
}

#[test]
fn wiped_servers_get_one_advice_that_needs_force_only_after_the_join() {
    for (progress, advice) in [
        (Progress::Copied, "with -undo, and"),
        (Progress::Joined, "with -undo -force, and"),
    ] {
        let tribune = agent(json!({ PATH: cluster(Mode::Withdrawn), "/v1/agent/self": {} }));
        let consul = agent(json!({
            HEALTH_PATH: {}, RAFT_PATH: { "Servers": [] }, "/v1/agent/members": [member("consul")],
        }));
        let journal = Journal {
            progress,
            ..Journal::default()
        };
        let (error, _) = run_against((&COMMAND, ""), Agents { tribune, consul }, Some(journal));
        assert!(
            error.contains(advice) && !error.contains("again to continue"),
            "{error}"
        );
        assert_eq!(error.matches("-undo").count(), 1, "{error}");
    }
}

#[tokio::test]
async fn the_rehearsal_of_the_marker_names_the_missing_permission() {
    let refusing = client(agent(json!({ "/v1/query": 403 })));
    let error = marker::rehearse(&refusing, "this")
        .await
        .unwrap_err()
        .text
        .unwrap();
    assert!(error.contains("needs query:write"), "{error}");
    let query = |id, name| json!({ "ID": id, "Name": marker::name(name) });
    let queries = [query("1", "this"), query("2", "this-rehearsal")];
    let consul = client(agent(json!({ "/v1/query": queries, "/v1/query/2": true })));
    assert_eq!(marker::rehearse(&consul, "this").await, Ok(()));
}

#[test]
fn after_the_join_an_unhealthy_peer_does_not_hold_up_the_last_step() {
    for (progress, other, waits) in [
        (Progress::Joined, "node", false),
        (Progress::Copied, "consul", true),
    ] {
        let members = [member("consul"), member(other)];
        let consul = json!({ HEALTH_PATH: 429, "/v1/agent/members": members });
        let error = continued(progress, Mode::Withdrawn, consul);
        assert_eq!(error.contains("is not ready"), waits, "{error}");
    }
}

/// The journal of a way back whose servers have joined, and those servers. They answer a request
/// to delete the marker with `deletion`, and nothing else.
fn joined_with_marker(deletion: &Value) -> (Journal, SocketAddr) {
    let queries = json!([{ "ID": "1", "Name": marker::name("") }]);
    let consul = agent(json!({ "/v1/query": queries, "/v1/query/1": deletion }));
    (
        Journal {
            progress: Progress::Joined,
            ..Journal::default()
        },
        consul,
    )
}

#[test]
fn after_the_last_check_a_rerun_only_removes_the_marker() {
    for (deletion, left) in [(json!(500), Some(Progress::Joined)), (json!(true), None)] {
        let (journal, consul) = joined_with_marker(&deletion);
        let running = ConsulServer {
            address: "10.0.0.1:8300".into(),
            alive: true,
            name: "new".into(),
        };
        let report = ModeReport {
            consul_servers: vec![running],
            ..cluster(Mode::Withdrawn)
        };
        let agents = Agents {
            tribune: agent(json!({ PATH: report })),
            consul,
        };
        let journal = Journal {
            is_verified: true,
            ..journal
        };
        let (error, after) = run_against((&COMMAND, ""), agents, Some(journal));
        assert_eq!(
            (error.contains("Cannot delete"), after),
            (left.is_some(), left),
            "{error}"
        );
    }
}

#[test]
fn an_earlier_check_does_not_count_once_the_servers_are_gone_from_the_pool() {
    let (journal, consul) = joined_with_marker(&json!(true));
    let agents = Agents {
        tribune: agent(json!({ PATH: cluster(Mode::Withdrawn) })),
        consul,
    };
    let journal = Journal {
        is_verified: true,
        ..journal
    };
    let (error, after) = run_against((&COMMAND, ""), agents, Some(journal));
    assert_eq!(
        (error.is_empty(), after),
        (false, Some(Progress::Joined)),
        "{error}"
    );
}

#[tokio::test]
async fn a_new_move_forgets_a_way_back_only_together_with_its_marker() {
    for (deletion, is_forgotten) in [(json!(500), false), (json!(true), true)] {
        let (journal, consul) = joined_with_marker(&deletion);
        let temporary = tempfile::tempdir().unwrap();
        let words = [format!("-dir={}", temporary.path().display())];
        let directory = Directory::open(&flags::parse(&COMMAND.all_flags(), &words).unwrap());
        let directory = directory.unwrap();
        directory.store(JOURNAL, &journal).unwrap();
        assert_eq!(
            forget_if_joined(&directory, &client(consul)).await.is_ok(),
            is_forgotten
        );
        assert_eq!(
            directory.load::<Journal>(JOURNAL).unwrap().is_none(),
            is_forgotten
        );
    }
}

#[tokio::test]
async fn a_restore_is_repeated_only_after_an_error_of_the_server_and_not_forever() {
    let consul = client(agent(
        json!({ "/election": 500, "/denied": 403, "/done": true }),
    ));
    for (first, later, expected) in [
        ("/election", "/done", (true, 2)),
        ("/denied", "/done", (false, 1)),
        ("/election", "/election", (false, 4)),
    ] {
        let tries = Cell::new(0);
        let restore = async || {
            let path = if tries.replace(tries.get() + 1) == 0 {
                first
            } else {
                later
            };
            consul.get(path).await
        };
        let restored = driver::despite_election(Duration::ZERO, restore).await;
        assert_eq!((restored.is_ok(), tries.get()), expected, "{first} {later}");
    }
}

#[tokio::test]
async fn a_replaced_server_is_not_taken_for_a_client_agent() {
    let member = |name, role| json!({ "Name": name, "Tags": { "role": role } });
    let members = [member("replaced", "consul"), member("web", "node")];
    let tribune = Tribune::new(client(agent(json!({ "/v1/agent/members": members }))));
    let tribune_agents = ["own", "replaced", "web"].map(String::from).into();
    let report = ModeReport {
        tribune_agents,
        ..cluster(Mode::Serving)
    };
    let refusal = refuse_tribune_clients(&tribune, &report)
        .await
        .unwrap_err()
        .text
        .unwrap();
    assert!(refusal.contains("servers: web."), "{refusal}");
}

#[test]
fn only_a_cluster_that_may_have_been_rebuilt_is_told_to_restore_a_backup() {
    let running = ConsulServer {
        address: "10.0.0.1:8300".into(),
        alive: true,
        name: "old".into(),
    };
    for (report, expected) in [
        (cluster(Mode::Withdrawn), true),
        (cluster(Mode::Standby), false),
        (
            ModeReport {
                consul_servers: vec![running],
                ..cluster(Mode::Withdrawn)
            },
            false,
        ),
    ] {
        let (error, _) = outcome((&COMMAND, "-prepare"), &report, None);
        assert_eq!(error.contains("restore a backup"), expected, "{error}");
    }
}

#[test]
fn the_new_gossip_port_is_one_that_no_member_had() {
    let used = BTreeSet::from([8301, 8311]);
    let chosen =
        [None, Some("9000"), Some("8301"), Some("x")].map(|given| choose_port(given, &used).ok());
    assert_eq!(chosen, [Some(8312), Some(9000), None, None]);
    assert_eq!(
        choose_port(None, &[8301, 8312, 9301].into()).ok(),
        Some(8313)
    );
}
