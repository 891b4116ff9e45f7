//! The commands against agents whose answers never change.

use std::io::{empty, sink};

use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tribune_api::operator::mode::{ModeServer, PATH};
use tribune_cli_base::flags;

use super::*;
use crate::testing::{agent, client};

const RAFT_PATH: &str = "/v1/operator/raft/configuration";

/// The cluster has the server `own`, and one of Consul's agents needs it.
fn cluster(mode: Mode) -> ModeReport {
    let servers = vec![server("own")];
    ModeReport { mode, has_leader: true, servers, consul_clients: 1, ..ModeReport::default() }
}

fn server(name: &str) -> ModeServer {
    let (name, address) = (name.to_owned(), String::new());
    ModeServer { name, address, alive: true, offered: true, serves_consul_agents: true }
}

/// Returns the command's error, if any, and the progress that the journal has afterwards.
fn outcome(
    (command, own_flags): (&Command, &str),
    report: &ModeReport,
    progress: Option<Progress>,
) -> (String, Option<Progress>) {
    let tribune = agent(json!({ PATH: report, RAFT_PATH: { "Servers": [{ "Node": "own" }] } }));
    let temporary = tempfile::tempdir().unwrap();
    let mut words = Vec::from_iter(own_flags.split_whitespace().map(String::from));
    words.extend([
        "-timeout=1ms".to_owned(),
        format!("-tribune-addr={tribune}"),
        format!("-http-addr={}", agent(Value::Null)),
        format!("-dir={}", temporary.path().display()),
    ]);
    let flags = flags::parse(&command.all_flags(), &words).unwrap();
    // Only the command takes the directory's lock: a process that another test forks inherits it.
    let path = temporary.path().join(JOURNAL);
    if let Some(progress) = progress {
        let journal = Journal { progress, ..Journal::default() };
        std::fs::write(&path, serde_json::to_vec(&journal).unwrap()).unwrap();
    }
    let Run::Flags(run) = command.run else { panic!("a command with flags") };
    let result = run(&mut Console::for_test(sink(), sink(), empty(), |_| None), &flags);
    let error = result.err().map(|failure| failure.text.unwrap()).unwrap_or_default();
    let journal = std::fs::read(path).ok();
    (error, journal.map(|bytes| serde_json::from_slice::<Journal>(&bytes).unwrap().progress))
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
        let leaderless = ModeReport { has_leader: false, ..cluster(mode) };
        assert_refused(UNDO, &leaderless, progress, "knows no leader");
        assert_eq!(outcome(UNDO, &cluster(mode), progress), (String::new(), None));
    }
}

#[test]
fn no_command_reports_success_unless_a_server_of_its_own_cluster_offers_itself() {
    let report = ModeReport {
        servers: vec![ModeServer { offered: false, ..server("own") }, server("stray")],
        restored_backup_index: Some(1),
        ..cluster(Mode::Serving)
    };
    for (command, progress) in [(MOVE, None), (UNDO, None), (UNDO, Some(Progress::Pausing))] {
        let (error, _) = outcome(command, &report, progress);
        assert!(error.contains("none of its servers offers itself"), "{progress:?}: {error:?}");
    }
}

#[test]
fn no_gap_begins_while_the_pool_has_another_tribune_cluster() {
    for (command, mode, progress) in [
        (MOVE, Mode::Withdrawn, None),
        ((&COMMAND, "-prepare"), Mode::Serving, None),
        ((&COMMAND, "-force"), Mode::Serving, Some(Progress::Prepared)),
        (UNDO, Mode::Withdrawn, Some(Progress::Joined)),
    ] {
        for alive in [true, false] {
            let servers = vec![server("own"), ModeServer { alive, ..server("stray") }];
            assert_refused(command, &ModeReport { servers, ..cluster(mode) }, progress, ": stray.");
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
        assert_refused((&COMMAND, own_flags), &cluster(Mode::Withdrawn), None, "`migrate run`");
    }
}

#[tokio::test]
async fn a_server_that_is_lost_in_the_gap_is_named() {
    let mut servers = Servers::from([("running".to_owned(), agent(Value::Null))]);
    assert_eq!(fresh::warning_of_absent(&servers).await, None);
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    servers.insert("lost".to_owned(), closed.local_addr().unwrap());
    assert!(fresh::warning_of_absent(&servers).await.unwrap().contains("do not run: lost."));
}

#[tokio::test]
async fn empty_servers_cannot_replace_those_that_got_the_data() {
    let consul = client(agent(json!({ RAFT_PATH: { "Servers": [{ "ID": "new" }] } })));
    for (progress, is_refused) in
        [(Progress::Pausing, false), (Progress::Copied, true), (Progress::Joined, true)]
    {
        let mut journal =
            Journal { progress, server_ids: vec!["old".into()], ..Journal::default() };
        let failure = fresh::adopt(&consul, &AgentInfo::default(), &mut journal).await.unwrap_err();
        assert_eq!(failure.text.unwrap().contains("-undo -force"), is_refused, "{progress:?}");
    }
}

#[test]
fn the_new_gossip_port_is_one_that_no_member_had() {
    let used = BTreeSet::from([8301, 8311]);
    let chosen =
        [None, Some("9000"), Some("8301"), Some("x")].map(|given| choose_port(given, &used).ok());
    assert_eq!(chosen, [Some(8312), Some(9000), None, None]);
    assert_eq!(choose_port(None, &[8301, 8312, 9301].into()).ok(), Some(8313));
}
