//! The list of servers, and the feature gates.

mod mode;
mod mutes;

use tribune_state::cluster_settings::{
    FeatureGatesSet, GateSource, LeaveReason, ServerRow, SystemCommand,
};
use tribune_state::level::LEVEL_FIRST;
use tribune_state::{Command, Entry, Event, Index, LogIndex, Outcome, Stamp, Store};

fn server(raft_id: u64, node_id: u128) -> ServerRow {
    ServerRow {
        raft_id,
        node_id: uuid::Uuid::from_u128(node_id),
        name: format!("n{node_id}").into(),
        address: format!("10.0.0.{node_id}:8300"),
        version: "0.1.0".to_owned(),
        level: LEVEL_FIRST,
        boot_count: 1,
    }
}

#[test]
fn a_server_that_left_stays_listed_until_it_comes_back() {
    use LeaveReason::{Gone, Pruned, Removed, Stopped};
    use SystemCommand::{PutServer, RemoveServer};
    let leave = |raft_id, reason| SystemCommand::Leave { raft_id, reason };
    let put = |raft_id, node| PutServer(server(raft_id, node).into());
    let mut store = Store::default();
    for (command, is_changed, left) in [
        (put(1, 1), true, vec![]),
        (put(2, 2), true, vec![]),
        (leave(3, Gone), false, vec![]),
        (leave(1, Stopped { process: 7 }), true, vec![1]),
        (RemoveServer(1), true, vec![1]),
        (leave(1, Gone), false, vec![1]),
        (leave(1, Removed), true, vec![1]),
        (leave(2, Pruned), true, vec![1, 2]),
        (RemoveServer(2), true, vec![1]),
        (put(3, 2), true, vec![1]),
        // With the name and address of the first one.
        (put(4, 1), true, vec![]),
        (leave(4, Gone), true, vec![4]),
        (RemoveServer(4), true, vec![4]),
        (leave(4, Pruned), true, vec![]),
    ] {
        let at = LogIndex(store.at().0 + 1);
        let entry = Entry {
            at,
            stamp: Stamp::default(),
            command: Command::System(command),
        };
        assert_eq!(
            store.apply(&entry).outcome,
            Outcome::Flag(is_changed),
            "{entry:?}"
        );
        let listed = store.view();
        assert!(
            listed.left_servers().map(|row| row.server.raft_id).eq(left),
            "{entry:?}"
        );
    }
}

#[test]
fn gates_change_only_if_the_condition_holds() {
    use GateSource::{Bootstrap, Operator};
    let mut store = Store::default();
    for (name, is_enabled, source, cas, outcome, index) in [
        ("", false, Bootstrap, Some(0), true, 1),
        ("", false, Bootstrap, Some(0), false, 1),
        ("a", true, Operator, Some(7), false, 1),
        ("a", true, Operator, Some(1), true, 4),
        ("a", true, Operator, None, true, 4),
        ("b", false, Operator, None, true, 6),
        ("a", false, Operator, Some(6), true, 7),
    ] {
        let gates = [(name.to_owned(), is_enabled)]
            .into_iter()
            .filter(|gate| !gate.0.is_empty());
        let set = FeatureGatesSet {
            gates: gates.collect(),
            source,
            cas: cas.map(Index),
        };
        let command = Command::System(SystemCommand::FeatureGates(set.into()));
        let at = LogIndex(store.at().0 + 1);
        let entry = Entry {
            at,
            stamp: Stamp::default(),
            command,
        };
        assert_eq!(
            store.apply(&entry).outcome,
            Outcome::Flag(outcome),
            "{entry:?}"
        );
        assert_eq!(
            store.view().feature_gates().map(|policy| policy.index),
            Some(Index(index))
        );
    }
    let view = store.view();
    let on = view
        .feature_gates()
        .unwrap()
        .gates
        .iter()
        .filter(|(_, gate)| gate.is_enabled);
    assert_eq!(
        (on.count(), view.feature_gates().unwrap().gates.len()),
        (0, 2)
    );
}

#[test]
fn a_node_has_at_most_one_server() {
    use SystemCommand::{PutServer, RemoveServer};
    let mut store = Store::default();
    let moved = ServerRow {
        address: "10.0.0.9:8300".to_owned(),
        ..server(3, 1)
    };
    let renamed = ServerRow {
        name: "other".into(),
        ..server(7, 3)
    };
    for (command, is_changed, raft_ids) in [
        (PutServer(server(9, 1).into()), true, vec![9]),
        (PutServer(server(9, 1).into()), false, vec![9]),
        (PutServer(server(5, 2).into()), true, vec![5, 9]),
        (PutServer(server(3, 1).into()), true, vec![3, 5]),
        (PutServer(moved.clone().into()), true, vec![3, 5]),
        (RemoveServer(9), false, vec![3, 5]),
        (PutServer(renamed.clone().into()), true, vec![3, 5, 7]),
        // One has the name of the server 5, the other the address of the server 7.
        (
            PutServer(
                ServerRow {
                    name: "n2".into(),
                    ..server(6, 4)
                }
                .into(),
            ),
            true,
            vec![3, 6, 7],
        ),
        (
            PutServer(
                ServerRow {
                    address: renamed.address,
                    ..server(8, 5)
                }
                .into(),
            ),
            true,
            vec![3, 6, 8],
        ),
        (RemoveServer(6), true, vec![3, 8]),
    ] {
        let at = LogIndex(store.at().0 + 1);
        let entry = Entry {
            at,
            stamp: Stamp::default(),
            command: Command::System(command),
        };
        let applied = store.apply(&entry);
        let view = store.view();
        assert_eq!(applied.outcome, Outcome::Flag(is_changed), "{entry:?}");
        assert_eq!(
            applied.events.contains(&Event::System),
            is_changed,
            "{entry:?}"
        );
        assert_eq!(
            view.system().index == applied.index,
            is_changed,
            "{entry:?}"
        );
        assert!(
            view.servers().map(|row| row.raft_id).eq(raft_ids),
            "{entry:?}"
        );
    }
    assert_eq!(store.view().server(3), Some(&moved));
    assert_eq!(store.view().server(5), None);
}
