//! Properties of the whole state: no waiting query misses a change, no index decreases, a snapshot
//! is complete, and what is encoded decodes to the same value.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::string::{RegexGeneratorStrategy, string_regex};
use tribune_api::catalog::rules::KIND_CONNECT_PROXY;

use crate::catalog::{
    Catalog, CatalogBody, CatalogCommand, CatalogQuery, CheckRow, Deregister, NodeRow, Register,
    ServiceRead, ServiceRow,
};
use crate::codec::{decode_entry, encode_entry};
use crate::coordinate::{Coordinate, CoordinateQuery, CoordinateRow};
use crate::event::Event;
use crate::filter::{self, Filter};
use crate::ids::{Index, Key, LogIndex, NodeName, ServiceName, SessionId};
use crate::kv::{KvBody, KvCommand, KvQuery, KvSet};
use crate::level::{LEVEL_MAX, Level};
use crate::session::{Behavior, SessionCommand, SessionCreate, SessionQuery};
use crate::store::RECOVERY_GAP;
use crate::system::{AutopilotSet, AutopilotSettings, LeaveReason, ServerRow, SystemCommand};
use crate::txn::{KvOp, TxnCommand, TxnOp, Verb};
use crate::watch::{Topic, touched};
use crate::{
    Body, Command, Entry, Origin, Outcome, Query, Refusal, Restore, RestoreError, Rights, Stamp,
    Store, TextMap, View,
};

const KEYS: [&str; 5] = ["", "a", "a/b", "a/c", "b"];
const NODES: [&str; 3] = ["n1", "N2", "n2"];
const SERVICES: [&str; 2] = ["web", "db"];

/// Strings that match a regular expression. A plain `&str` strategy generates the same strings, but
/// compiles the expression again for each of them.
pub(crate) fn strings_like(regex: &str) -> RegexGeneratorStrategy<String> {
    string_regex(regex).unwrap()
}

fn key() -> impl Strategy<Value = Key> {
    (0..KEYS.len()).prop_map(|n| Key::from(KEYS[n]))
}

fn node_name() -> impl Strategy<Value = NodeName> {
    (0..NODES.len()).prop_map(|n| NODES[n].into())
}

fn service_name() -> impl Strategy<Value = ServiceName> {
    (0..SERVICES.len()).prop_map(|n| SERVICES[n].into())
}

fn session() -> impl Strategy<Value = SessionId> + Clone {
    (1..4_u128).prop_map(|n| SessionId(uuid::Uuid::from_u128(n)))
}

fn meta() -> impl Strategy<Value = Option<TextMap>> {
    option::of(any::<bool>().prop_map(|one| {
        let rack = if one { "1" } else { "2" };
        TextMap::from(BTreeMap::from([("rack".to_owned(), rack.to_owned())]))
    }))
}

fn kv_set() -> impl Strategy<Value = KvSet> {
    (key(), 0..3_u8, 0..2_u64).prop_map(|(key, value, flags)| KvSet {
        key,
        value: Bytes::from(vec![value; usize::from(value)]),
        flags,
    })
}

fn kv_command() -> impl Strategy<Value = KvCommand> {
    let index = (0..30_u64).prop_map(Index);
    let holder = session().prop_map(|id| id.to_string());
    prop_oneof![
        3 => kv_set().prop_map(KvCommand::Set),
        1 => (kv_set(), index.clone()).prop_map(|(set, index)| KvCommand::Cas(set, index)),
        2 => (kv_set(), holder.clone()).prop_map(|(set, id)| KvCommand::Lock(set, id)),
        1 => (kv_set(), holder).prop_map(|(set, id)| KvCommand::Unlock(set, id)),
        2 => key().prop_map(KvCommand::Delete),
        1 => (key(), index).prop_map(|(key, index)| KvCommand::DeleteCas(key, index)),
        1 => key().prop_map(KvCommand::DeleteTree),
    ]
}

fn session_command() -> impl Strategy<Value = SessionCommand> {
    let create = (session(), node_name(), any::<bool>(), any::<bool>());
    let create = create.prop_map(|(id, node, delete, check)| SessionCreate {
        id,
        name: String::new(),
        node,
        lock_delay_ns: 1,
        behavior: if delete { Behavior::Delete } else { Behavior::Release },
        ttl: String::new(),
        ttl_ms: 0,
        node_checks: check.then(|| vec!["c0".into()]),
        ..SessionCreate::default()
    });
    prop_oneof![
        4 => create.prop_map(SessionCommand::Create),
        1 => session().prop_map(SessionCommand::Destroy),
    ]
}

fn node_row() -> impl Strategy<Value = NodeRow> {
    (node_name(), 0..3_u8, 0..2_u8, meta()).prop_map(|(node, id, address, meta)| NodeRow {
        id: if id == 0 { String::new() } else { format!("id-{id}") },
        node,
        address: format!("10.0.0.{address}"),
        datacenter: "dc1".to_owned(),
        tagged_addresses: None,
        meta,
        locality: None,
        create_index: Index(0),
        modify_index: Index(0),
    })
}

fn service_row() -> impl Strategy<Value = ServiceRow> {
    let row = (0..3_u8, service_name(), 0..3_i64, 0..3_u8, vec(any::<bool>(), 0..2));
    row.prop_map(|(id, service, port, mesh, tags)| ServiceRow {
        id: format!("s{id}").into(),
        service,
        port,
        kind: if mesh == 1 { KIND_CONNECT_PROXY.into() } else { "".into() },
        proxy_destination: if mesh == 1 { "db".into() } else { ServiceName::default() },
        connect_native: mesh == 2,
        tags: Some(tags.iter().map(ToString::to_string).collect()),
        ..ServiceRow::default()
    })
}

fn check_row() -> impl Strategy<Value = CheckRow> {
    let row = (0..3_u8, option::of(0..3_u8), 0..4_u8, 0..2_u8);
    row.prop_map(|(id, service, status, output)| CheckRow {
        node: NodeName::default(),
        id: if id == 2 { "serfHealth".into() } else { format!("c{id}").into() },
        name: "".into(),
        status: ["passing", "warning", "critical", "purple"][usize::from(status)].into(),
        notes: "".into(),
        output: output.to_string(),
        service_id: service.map(|id| format!("s{id}")).unwrap_or_default().into(),
        service_name: ServiceName::default(),
        service_tags: None,
        changes: Default::default(),
        kind: "".into(),
        interval: "".into(),
        timeout: "".into(),
        other: crate::shared_strings::OtherFields::default(),
        create_index: Index(0),
        modify_index: Index(0),
    })
}

fn catalog_command() -> impl Strategy<Value = CatalogCommand> {
    let register = (node_row(), any::<bool>(), option::of(service_row()), vec(check_row(), 0..3))
        .prop_map(|(node, skip_node_update, service, checks)| {
            let register = Register { node, skip_node_update, service, checks };
            CatalogCommand::Register(Box::new(register))
        });
    let deregister = (node_name(), option::of(0..3_u8), option::of(0..3_u8)).prop_map(
        |(node, service, check)| {
            CatalogCommand::Deregister(Deregister {
                node,
                service_id: service.map(|id| format!("s{id}").into()),
                check_id: check.map(|id| format!("c{id}").into()),
            })
        },
    );
    let one = prop_oneof![3 => register, 1 => deregister].boxed();
    prop_oneof![
        4 => one.clone(),
        1 => vec(one, 0..3).prop_map(CatalogCommand::Batch),
    ]
}

fn txn_op() -> impl Strategy<Value = TxnOp> {
    let verb = prop_oneof![
        Just(Verb::Get),
        Just(Verb::Set),
        Just(Verb::Cas),
        Just(Verb::Delete),
        Just(Verb::DeleteCas)
    ];
    prop_oneof![
        kv_set().prop_map(|set| TxnOp::Kv(KvOp::Write(KvCommand::Set(set)))),
        key().prop_map(|key| TxnOp::Kv(KvOp::Write(KvCommand::DeleteTree(key)))),
        (verb.clone(), node_row()).prop_map(|(verb, row)| TxnOp::Node(verb, Box::new(row))),
        (verb.clone(), node_name(), service_row()).prop_map(|(verb, node, row)| TxnOp::Service(
            verb,
            node,
            Box::new(row)
        )),
        (verb, node_name(), check_row()).prop_map(|(verb, node, mut row)| {
            row.node = node;
            TxnOp::Check(verb, Box::new(row))
        }),
    ]
}

fn coordinate_command() -> impl Strategy<Value = Vec<CoordinateRow>> {
    let update = (node_name(), 0..2_u8).prop_map(|(node, error)| {
        let coordinate = Coordinate { error: f64::from(error), ..Coordinate::default() };
        CoordinateRow { node, segment: String::new(), coordinate }
    });
    vec(update, 0..3)
}

fn leave_reason() -> impl Strategy<Value = LeaveReason> {
    prop_oneof![
        Just(LeaveReason::Stopped { process: 1 }),
        Just(LeaveReason::Gone),
        Just(LeaveReason::Pruned),
        Just(LeaveReason::Removed),
    ]
}

fn server_command() -> impl Strategy<Value = SystemCommand> {
    let row = (0..4_u64, 0..3_u128, 0..3_u8, 1..3_u32).prop_map(|(raft_id, node, host, level)| {
        ServerRow {
            raft_id,
            node_id: uuid::Uuid::from_u128(node),
            name: node.to_string().into(),
            address: format!("10.0.0.{host}:8300"),
            version: "0.1.0".to_owned(),
            level: Level(level),
            boot_count: 1,
        }
    });
    prop_oneof![
        3 => row.prop_map(|row| SystemCommand::PutServer(Box::new(row))),
        1 => (0..4_u64).prop_map(SystemCommand::RemoveServer),
        2 => (0..4_u64, leave_reason())
            .prop_map(|(raft_id, reason)| SystemCommand::Leave { raft_id, reason }),
        1 => (0..200_u64, option::of(0..60_u64)).prop_map(|(max_trailing_logs, cas)| {
            let settings = AutopilotSettings { max_trailing_logs, ..AutopilotSettings::default() };
            SystemCommand::Autopilot(AutopilotSet { settings, cas: cas.map(Index) }.into())
        }),
    ]
}

pub(crate) fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        5 => kv_command().prop_map(Command::Kv),
        3 => session_command().prop_map(Command::Session),
        8 => catalog_command().prop_map(Command::Catalog),
        3 => vec(txn_op(), 0..4).prop_map(|ops| Command::Txn(TxnCommand { ops })),
        1 => coordinate_command().prop_map(Command::Coordinate),
        1 => (0_u64..200, 0_u32..3).prop_map(|(index, most)| {
            let through = Index(index);
            Command::System(SystemCommand::ReapOldest { through, most })
        }),
        1 => server_command().prop_map(Command::System),
    ]
}

fn origin() -> impl Strategy<Value = Origin> {
    (0..3_u64, 1..12_u64, 0..8_u64).prop_map(|(process, sequence, pending)| {
        let answered = sequence.saturating_sub(1 + pending);
        Origin { process, sequence, answered }
    })
}

/// Queries of every kind for the rows of the commands above.
pub(crate) fn queries() -> Vec<Query> {
    let racks = [BTreeMap::new(), BTreeMap::from([("rack".to_owned(), "1".to_owned())])];
    let mut all = vec![Query::Session(SessionQuery::List), Query::Autopilot];
    for key in KEYS.map(Key::from) {
        all.push(Query::Kv(KvQuery::Get(key.clone())));
        all.push(Query::Kv(KvQuery::List(key.clone())));
        all.push(Query::Kv(KvQuery::Keys { prefix: key, separator: b"/".to_vec() }));
    }
    for node in NODES.map(NodeName::from) {
        all.push(Query::Session(SessionQuery::Node(node.clone())));
        all.push(Query::Catalog(Catalog::Node(node.clone()).into()));
        all.push(Query::Catalog(Catalog::NodeChecks(node).into()));
    }
    for meta in racks {
        let mut push = |what: Catalog| {
            let query = CatalogQuery { node_meta: meta.clone(), ..what.into() };
            all.push(Query::Catalog(query));
        };
        push(Catalog::Nodes);
        push(Catalog::Services);
        for state in ["any", "critical", "purple"] {
            push(Catalog::State(state.to_owned()));
        }
        for service in SERVICES.map(ServiceName::from) {
            push(Catalog::ServiceChecks(service.clone()));
            push(Catalog::VirtualAddress(service.clone()));
            for (passing, connect) in [(false, false), (true, false), (false, true)] {
                let (service, tags) = (service.clone(), Vec::new());
                let read = ServiceRead { service, tags, passing, connect };
                push(Catalog::Service(read.clone()));
                push(Catalog::ServiceStatus(read));
            }
        }
    }
    all.push(Query::System);
    all.push(Query::Catalog(Catalog::Address(std::net::Ipv4Addr::new(10, 0, 0, 1).into()).into()));
    all.extend(filtered());
    all.push(Query::Coordinate(CoordinateQuery::Nodes(None)));
    for what in [Catalog::NodeInfos, Catalog::NodeInfo("n1".into()), Catalog::Dump] {
        all.push(Query::Catalog(what.into()));
    }
    let around =
        crate::catalog::Neighbourhood { services: ["web".into()].into(), has_callers: true };
    all.push(Query::Catalog(Catalog::Neighbourhood(around).into()));
    all
}

/// Queries with filters: changes of other rows that a filter reads must wake them too.
fn filtered() -> Vec<Query> {
    let service = |service: &str| CatalogQuery::service(service.into());
    let narrowed = |query: CatalogQuery, text: &str, model| {
        let filter = Some(Filter::new(text, model).unwrap());
        Query::Catalog(CatalogQuery { filter, ..query })
    };
    vec![
        narrowed(service("web"), "Node.Meta.rack == 1", &filter::INSTANCE),
        narrowed(service("web"), "not Checks.Status == critical", &filter::INSTANCE),
        narrowed(service("db"), "NodeMeta.rack == 1 or ServicePort != 1", &filter::SERVICE_NODE),
        narrowed(Catalog::Services.into(), "NodeMeta.rack == 1", &filter::SERVICE_NODE),
        narrowed(Catalog::Nodes.into(), "Meta.rack == 1", &filter::NODE),
        narrowed(Catalog::Node("n1".into()).into(), "Port == 1", &filter::NODE_SERVICE),
        narrowed(Catalog::State("any".to_owned()).into(), "ServiceName == web", &filter::CHECK),
        narrowed(Catalog::NodeInfos.into(), "Services.Port == 1", &filter::NODE_INFO),
    ]
}

/// A store after a leader's first entry, as every real one is: index 1 means "nothing yet".
pub(crate) fn fresh() -> Store {
    let mut store = Store::default();
    store.skip(LogIndex(1));
    store
}

/// A [`Body`] that can be compared. Formatting is slow, so the large kinds keep their rows.
#[derive(Debug, PartialEq)]
enum ComparableBody {
    Kv(KvBody),
    Catalog(CatalogBody),
    Formatted(String),
}

fn answer(view: &View, query: &Query) -> (Index, ComparableBody) {
    let answer = view.answer(query, &Rights::All);
    let body = match answer.body {
        Body::Kv(rows) => ComparableBody::Kv(rows),
        Body::Catalog(rows) => ComparableBody::Catalog(rows),
        other => ComparableBody::Formatted(format!("{other:?}")),
    };
    (answer.index, body)
}

fn answers(view: &View, queries: &[Query]) -> Vec<(Index, ComparableBody)> {
    queries.iter().map(|query| answer(view, query)).collect()
}

pub(crate) fn apply(store: &mut Store, command: Command) -> Vec<Event> {
    let at = LogIndex(store.at().0 + 1);
    store.apply(&Entry { at, stamp: Stamp::default(), command }).events
}

/// True if one of the events ends a wait on these topics.
pub(crate) fn wakes(events: &[Event], topics: &[Topic]) -> bool {
    let covers = |topic: &Topic, woken: &Topic| match (topic, woken) {
        (Topic::KvPrefix(prefix), Topic::KvKey(key)) => {
            key.as_bytes().starts_with(prefix.as_bytes())
        }
        _ => topic == woken,
    };
    let mut found = false;
    for event in events {
        touched(event, |woken| found |= topics.iter().any(|topic| covers(topic, &woken)));
    }
    found
}

pub(crate) fn restored(store: &Store) -> Store {
    let bytes = snapshot_bytes(store);
    restore(&bytes).expect("a snapshot restores")
}

fn restore(snapshot: &[u8]) -> Result<Store, RestoreError> {
    let mut restore = Restore::default();
    restore.load(snapshot)?;
    restore.finish()
}

fn snapshot_bytes(store: &Store) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.view().records().for_each(|record| record.put(&mut bytes));
    bytes
}

#[test]
fn a_batch_in_a_batch_is_refused_however_deep() {
    let (batch, one_item) = (2, 1);
    let nested = [batch, one_item].repeat(1 << 20);
    assert!(postcard::from_bytes::<CatalogCommand>(&nested).is_err());
}

#[test]
fn a_snapshot_of_an_unknown_level_is_refused_before_its_unknown_records() {
    let mut store = fresh();
    apply(&mut store, Command::System(SystemCommand::Level(Level(LEVEL_MAX.0 + 1))));
    let mut bytes = snapshot_bytes(&store);
    bytes.extend_from_slice(b"a record of later times");
    let refused = restore(&bytes).expect_err("refused");
    assert_eq!(
        refused.to_string(),
        "level 20 is above 19, the highest that this program knows: run the later version that \
         wrote it"
    );
}

fn reads_instances(query: &Query) -> bool {
    let Query::Catalog(query) = query else { return false };
    matches!(query.what, Catalog::Service(_) | Catalog::ServiceStatus(_))
}

/// Applies the commands, with a recovery before one of them, and repeats each query after each.
fn check_changes_and_indexes(
    queries: &[Query],
    commands: Vec<Command>,
    recovered_before: usize,
) -> Result<(), TestCaseError> {
    let mut store = fresh();
    let mut view = store.view();
    let mut newest = answers(&view, queries);
    for (number, command) in commands.into_iter().enumerate() {
        if number == recovered_before {
            // Its clients may have seen the indexes of a server that was far ahead.
            let shown = store.at().0 + RECOVERY_GAP - 1;
            store.recover(uuid::Uuid::from_u128(1)).expect("a position is left");
            view = store.view();
            newest = answers(&view, queries);
            prop_assert!(newest.iter().all(|(index, _)| index.0 > shown));
        }
        let events = apply(&mut store, command.clone());
        let view_before = std::mem::replace(&mut view, store.view());
        let before = std::mem::replace(&mut newest, answers(&view, queries));
        for ((query, (index, body)), new) in queries.iter().zip(before).zip(&newest) {
            let new_index = new.0;
            let new_body = &new.1;
            prop_assert!(new_index >= index, "{query:?} fell after {command:?}");
            if *new_body != body {
                let topics = view_before.topics(query);
                prop_assert!(new_index > index, "{query:?} stood still after {command:?}");
                prop_assert!(wakes(&events, &topics), "{query:?} missed {command:?}");
                let at = view.indexes(query).map(|indexes| indexes.change);
                prop_assert!(at.is_none_or(|at| at > index), "{query:?} sleeps on {command:?}");
            }
        }
    }
    Ok(())
}

proptest! {
    // The queries are divided between two tests, which can run at the same time.
    #[test]
    fn no_change_of_instances_is_missed_and_no_index_falls(
        commands in vec(command(), 0..60),
        recovered_before: prop::sample::Index,
    ) {
        let mut queries = queries();
        queries.retain(reads_instances);
        check_changes_and_indexes(&queries, commands, recovered_before.index(60))?;
    }

    #[test]
    fn no_other_change_is_missed_and_no_index_falls(
        commands in vec(command(), 0..60),
        recovered_before: prop::sample::Index,
    ) {
        let mut queries = queries();
        queries.retain(|query| !reads_instances(query));
        check_changes_and_indexes(&queries, commands, recovered_before.index(60))?;
    }

    #[test]
    fn a_kv_write_has_the_same_result_in_a_transaction(
        before in vec(command(), 0..40),
        write in kv_command(),
    ) {
        let mut alone = fresh();
        for command in before {
            apply(&mut alone, command);
        }
        let mut within = restored(&alone);
        let op = KvOp::Write(write.clone());
        let at = LogIndex(alone.at().0 + 1);
        let outcome = |store: &mut Store, command| {
            store.apply(&Entry { at, stamp: Stamp::default(), command }).outcome
        };
        let done = outcome(&mut alone, Command::Kv(write)) == Outcome::Flag(true);
        let txn = Command::Txn(TxnCommand { ops: vec![TxnOp::Kv(op)] });
        let Outcome::Txn(txn) = outcome(&mut within, txn) else { panic!("not a transaction") };
        prop_assert_eq!(txn.errors.is_empty(), done);
        let (within, alone) = (within.view(), alone.view());
        for query in queries() {
            prop_assert_eq!(answer(&within, &query), answer(&alone, &query));
        }
    }

    #[test]
    fn the_length_of_a_backup_is_known_without_its_rows(commands in vec(command(), 0..60)) {
        let mut store = fresh();
        for command in commands {
            apply(&mut store, command);
        }
        for view in [store.view(), restored(&store).view()] {
            let mut bytes = Vec::new();
            view.backup_rows().for_each(|row| row.put(&mut bytes));
            prop_assert_eq!(view.backup_bytes(true), bytes.len() as u64);
        }
    }

    #[test]
    fn a_snapshot_holds_the_whole_state(
        commands in vec(command(), 0..60),
        after in vec(command(), 0..10),
    ) {
        let mut store = fresh();
        for command in commands {
            apply(&mut store, command);
        }
        let (mut copy, queries) = (restored(&store), queries());
        for command in after {
            prop_assert_eq!(copy.at(), store.at());
            prop_assert_eq!(copy.chain(), store.chain());
            prop_assert!(copy.view().servers().eq(store.view().servers()));
            prop_assert!(copy.view().left_servers().eq(store.view().left_servers()));
            let (copied, original) = (copy.view(), store.view());
            for query in &queries {
                prop_assert_eq!(answer(&copied, query), answer(&original, query));
            }
            prop_assert_eq!(apply(&mut copy, command.clone()), apply(&mut store, command));
        }
        prop_assert_eq!(copy.chain(), store.chain());
    }

    #[test]
    fn a_write_that_arrives_again_gets_its_first_outcome_and_changes_nothing(
        writes in vec((command(), origin()), 0..60),
    ) {
        let (mut store, mut replayed) = (fresh(), fresh());
        let mut answered = [0; 3];
        let mut outcomes = BTreeMap::new();
        for (command, origin) in &writes {
            let Origin { process, sequence, .. } = *origin;
            let answered = &mut answered[usize::try_from(process).unwrap()];
            *answered = origin.answered.max(*answered);
            let at = LogIndex(store.at().0 + 1);
            let stamp = Stamp { origin: Some(*origin), ..Stamp::default() };
            let entry = Entry { at, stamp, command: command.clone() };
            let known = store.view().result_of(origin);
            let applied = store.apply(&entry);
            replayed.replay(&entry);
            let expected = match outcomes.get(&(process, sequence)) {
                _ if sequence <= *answered => Some(Outcome::Refused(Refusal::ResultUnknown)),
                outcome => outcome.cloned(),
            };
            prop_assert_eq!(&known, &expected);
            if let Some(expected) = expected {
                prop_assert_eq!((applied.outcome, applied.events), (expected, Vec::new()));
            } else {
                outcomes.insert((process, sequence), applied.outcome);
            }
        }
        let restored = restored(&store);
        for copy in [replayed, restored] {
            prop_assert_eq!(copy.chain(), store.chain());
            prop_assert_eq!(snapshot_bytes(&copy), snapshot_bytes(&store));
        }
    }

    #[test]
    fn an_outcome_reads_back_as_it_was_written(commands in vec(command(), 0..60)) {
        let mut store = fresh();
        for command in commands {
            let at = LogIndex(store.at().0 + 1);
            let outcome = store.apply(&Entry { at, stamp: Stamp::default(), command }).outcome;
            let bytes = postcard::to_extend(&outcome, Vec::new()).unwrap();
            prop_assert_eq!(postcard::from_bytes(&bytes), Ok(outcome));
        }
    }

    #[test]
    fn an_entry_reads_back_as_it_was_written(command in command(), origin in option::of(origin())) {
        let stamp = Stamp { origin, ..Stamp::default() };
        let bytes = encode_entry(&stamp, &command);
        prop_assert_eq!(decode_entry(&bytes), Ok((stamp, command)));
    }

    #[test]
    fn invalid_bytes_of_an_entry_are_refused(
        command in command(),
        noise in vec(any::<u8>(), 0..100),
        at in any::<prop::sample::Index>(),
        bit in 0..8_u32,
    ) {
        let _ = decode_entry(&noise);
        let mut bytes = encode_entry(&Stamp::default(), &command).to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        if let Ok((_, command)) = decode_entry(&bytes) {
            apply(&mut Store::default(), command);
        }
        bytes.truncate(at);
        prop_assert!(decode_entry(&bytes).is_err(), "an entry that is cut short");
    }

    #[test]
    fn invalid_bytes_of_a_snapshot_are_refused(
        commands in vec(command(), 0..20),
        noise in vec(any::<u8>(), 0..100),
        at in any::<prop::sample::Index>(),
        bit in 0..8_u32,
    ) {
        let _ = restore(&noise);
        let mut store = fresh();
        for command in commands {
            apply(&mut store, command);
        }
        let mut bytes = snapshot_bytes(&store);
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        if let Ok(damaged) = restore(&bytes) {
            answers(&damaged.view(), &queries());
        }
        bytes.truncate(at);
        prop_assert!(restore(&bytes).is_err());
    }
}

/// For the tests of the history and of pushes.
pub(crate) mod cluster {
    use super::*;
    use crate::Source;
    use crate::acl::{self, Access, AclSettings, NamedRules, Resolver, Resource, TokenRules};
    use crate::kv::KvRow;
    use crate::level::LEVEL_HISTORY;
    use crate::query::{self, TypedQuery};

    /// A store that restarts after each entry.
    #[derive(Default)]
    pub(crate) struct Cluster {
        pub store: Store,
        /// The time between two entries.
        pub pause_ms: u64,
        pub rights: Rights,
    }

    impl Cluster {
        pub fn new() -> Cluster {
            let mut cluster = Cluster { pause_ms: 1000, ..Cluster::default() };
            cluster.run(Command::System(SystemCommand::Level(LEVEL_HISTORY)));
            cluster
        }

        pub fn run(&mut self, command: Command) -> Outcome {
            let at = LogIndex(self.store.at().0 + 1);
            let (wall_ms, reason) =
                (self.store.stamp_ms() + self.pause_ms, format!("entry {}", at.0));
            let source = Source::Client([10, 0, 0, 1].into());
            let stamp = Stamp { wall_ms, source, reason, ..Stamp::default() };
            let outcome = self.store.apply(&Entry { at, stamp, command }).outcome;
            self.store = restore(&snapshot_bytes(&self.store)).unwrap();
            outcome
        }

        pub fn set(&mut self, key: &str, value: &str) -> Index {
            self.run(Command::Kv(set(key, value)));
            self.store.view().index()
        }

        pub fn read<T: Clone>(&self, typed: TypedQuery<T, Query>) -> T {
            (typed.rows)(&self.store.view().body(&typed.query, &self.rights)).unwrap().clone()
        }

        pub fn keys(&self) -> String {
            text(&self.read(query::kv_list(Key::default())))
        }

        pub fn may_write(&self, command: Command) -> bool {
            acl::admit(&self.store.view(), &self.rights, &command).is_ok()
        }
    }

    pub(crate) fn text(rows: &[std::sync::Arc<KvRow>]) -> String {
        let pairs = rows.iter().map(|row| [row.key(), row.value()].join(&b'='));
        String::from_utf8(Vec::from_iter(pairs).join(&b' ')).unwrap()
    }

    /// These accesses to prefixes of keys, and no others.
    pub(crate) fn rights(prefixes: &[(&str, Access)]) -> Rights {
        let rule = |&(name, access): &(&str, Access)| acl::Rule {
            resource: Resource::Key,
            is_prefix: true,
            name: name.into(),
            access,
        };
        let policy = NamedRules { name: "p".into(), rules: prefixes.iter().map(rule).collect() };
        let rules = TokenRules { policies: vec![policy], ..TokenRules::none(false) };
        Resolver::new(AclSettings::default()).compile(&"token".into(), rules)
    }

    pub(crate) fn set(key: &str, value: &str) -> KvCommand {
        KvCommand::Set(KvSet { key: key.into(), value: value.to_owned().into(), flags: 0 })
    }
}
