//! Which writes of entries wake a waiting query: all that change its rows, and few others.
//! And which virtual addresses the entries reserve.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::config_entry::kind::{self, EntryKey, WILDCARD};
use tribune_state::config_entry::{EntryCommand, EntryQuery, EntryRow, TOPICS_MAX};
use tribune_state::level::LEVEL_ADDRESSES;
use tribune_state::{Body, Command, Event, Index, Permissions, Query, Secret, Store, Topic, View};

use crate::support::{apply, fresh, restored, wakes};

const NAMES: [&str; 8] = [
    "web",
    "Web",
    "db",
    "API",
    "Ärger",
    WILDCARD,
    kind::GLOBAL,
    kind::MESH,
];
const KINDS: [&str; 11] = [
    kind::DEFAULTS,
    kind::ROUTER,
    kind::SPLITTER,
    kind::RESOLVER,
    kind::MANUAL_ADDRESSES,
    kind::INTENTIONS,
    kind::PROXY_DEFAULTS,
    kind::MESH,
    kind::INGRESS,
    kind::TERMINATING,
    kind::EXPORTS,
];

fn strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn row(kind: &str, name: &str, links: &[&str]) -> EntryRow {
    EntryRow {
        kind: kind.to_owned(),
        name: name.to_owned(),
        json: Secret::new("{}".to_owned()),
        links: strings(links),
        addresses: Vec::new(),
        create_index: Index(0),
        modify_index: Index(0),
    }
}

fn related(chains: &[&str], destinations: &[&str]) -> EntryQuery {
    EntryQuery::Related {
        chains: strings(chains),
        destinations: strings(destinations),
    }
}

fn write(store: &mut Store, put: Vec<EntryRow>, delete: Vec<EntryKey>) -> Vec<Event> {
    let checked_at = store.view().entries().indexes.all;
    apply(
        store,
        Command::Entries(
            EntryCommand {
                checked_at,
                put,
                delete,
            }
            .into(),
        ),
    )
}

fn raise_level(store: &mut Store) -> Vec<Event> {
    apply(
        store,
        Command::System(SystemCommand::Level(LEVEL_ADDRESSES)),
    )
}

fn address_of(store: &Store, service: &str) -> Option<std::net::Ipv4Addr> {
    store.view().catalog().virtual_address(&service.into())
}

fn topics_of(view: &View, query: &EntryQuery) -> Vec<Topic> {
    view.topics(&Query::Entries(query.clone().into()))
}

fn read(view: &View, query: &EntryQuery) -> (Index, Vec<Arc<EntryRow>>) {
    let answer = view.answer(&Query::Entries(query.clone().into()), &Permissions::All);
    let Body::Entries(rows) = answer.body else {
        panic!("not entries")
    };
    (answer.index, rows)
}

fn names(count_max: usize) -> impl Strategy<Value = Vec<&'static str>> {
    vec(select(NAMES.to_vec()), 0..=count_max)
}

/// The rows that one command puts, and the keys that it deletes.
fn change() -> impl Strategy<Value = (Vec<EntryRow>, Vec<EntryKey>)> {
    let key = || (select(KINDS.to_vec()), select(NAMES.to_vec()));
    let put = (key(), names(2)).prop_map(|((kind, name), links)| row(kind, name, &links));
    let delete = key().prop_map(|(kind, name)| EntryKey::new(kind, name));
    (vec(put, 0..3), vec(delete, 0..3))
}

fn query() -> impl Strategy<Value = EntryQuery> {
    prop_oneof![
        4 => (names(2), names(2))
            .prop_map(|(chains, destinations)| related(&chains, &destinations)),
        2 => (select(KINDS.to_vec()), select(NAMES.to_vec()))
            .prop_map(|(kind, name)| EntryQuery::Get { kind: kind.into(), name: name.into() }),
        2 => (names(2), any::<bool>()).prop_map(|(services, by_source)| {
            EntryQuery::Intentions { services: strings(&services), by_source }
        }),
        1 => select(KINDS.to_vec()).prop_map(|kind| EntryQuery::List(kind.into())),
        1 => Just(EntryQuery::Copies),
    ]
}

proptest! {
    /// A waiting query keeps its topics until it is woken, however many writes pass it by.
    #[test]
    fn a_query_that_is_not_woken_has_the_current_rows(
        changes in vec(change(), 0..40),
        queries in vec(query(), 8),
    ) {
        let mut store = fresh();
        let begin = |view: &View, query| (topics_of(view, query), read(view, query));
        let mut waits = Vec::from_iter(queries.iter().map(|query| begin(&store.view(), query)));
        for (put, delete) in changes {
            let events = write(&mut store, put, delete);
            let view = store.view();
            for (query, (topics, (index, rows))) in queries.iter().zip(&mut waits) {
                let (new_index, new_rows) = read(&view, query);
                if wakes(&events, topics) {
                    prop_assert!(new_index > *index, "{query:?} sleeps on after {events:?}");
                    (*topics, (*index, *rows)) = begin(&view, query);
                } else {
                    prop_assert_eq!(&new_rows, &*rows, "{:?} missed {:?}", query, events);
                }
            }
        }
    }

    #[test]
    fn a_discovery_chain_wakes_when_an_entry_changes_its_virtual_address(
        changes in vec(change(), 0..40),
        service in select(NAMES.to_vec()),
    ) {
        let mut store = fresh();
        let address = |store: &Store| address_of(store, service);
        for (put, delete) in changes {
            let topics = topics_of(&store.view(), &related(&[service], &[]));
            let before = address(&store);
            let events = write(&mut store, put, delete);
            prop_assert!(address(&store) == before || wakes(&events, &topics), "{events:?}");
        }
    }

    #[test]
    fn a_restart_changes_no_virtual_address(
        before_upgrade in vec(change(), 0..10),
        changes in vec(change(), 0..10),
    ) {
        let mut store = fresh();
        for (put, delete) in before_upgrade {
            write(&mut store, put, delete);
        }
        raise_level(&mut store);
        let mut restarted = restored(&store);
        for (put, delete) in changes {
            write(&mut restarted, put.clone(), delete.clone());
            write(&mut store, put, delete);
        }
        let addresses = |store: &Store| NAMES.map(|service| address_of(store, service));
        prop_assert_eq!(addresses(&restarted), addresses(&store));
        prop_assert_eq!(addresses(&restored(&store)), addresses(&store));
    }
}

#[test]
fn a_name_beyond_ascii_keeps_its_address_once_all_servers_are_upgraded() {
    let mut store = fresh();
    let put = |store: &mut Store, name| {
        write(store, vec![row(kind::RESOLVER, name, &[])], Vec::new());
        address_of(store, name)
    };
    let address = put(&mut store, "Ärger");
    assert!(address.is_some());
    assert_eq!(
        put(&mut store, "Ärger"),
        None,
        "as on a server that is not upgraded"
    );
    let topics = topics_of(&store.view(), &related(&["Ärger"], &[]));
    assert!(wakes(&raise_level(&mut store), &topics));
    assert_eq!(address_of(&store, "Ärger"), address);
    assert_eq!(
        [put(&mut store, "Ärger"), put(&mut store, "ärger")],
        [address; 2]
    );
    for (name, left) in [("ärger", address), ("Ärger", None)] {
        write(
            &mut store,
            Vec::new(),
            vec![EntryKey::new(kind::RESOLVER, name)],
        );
        assert_eq!(address_of(&store, name), left);
    }
}

#[test]
fn a_sidecar_wakes_only_for_the_entries_of_its_plan() {
    let mut store = fresh();
    write(
        &mut store,
        vec![row(kind::RESOLVER, "db", &["Standby"])],
        Vec::new(),
    );
    let topics = topics_of(&store.view(), &related(&["web", "db"], &["web"]));
    for (kind, name, is_woken) in [
        (kind::INTENTIONS, "WEB", true),
        (kind::INTENTIONS, WILDCARD, true),
        (kind::PROXY_DEFAULTS, kind::GLOBAL, true),
        (kind::MESH, kind::MESH, true),
        (kind::ROUTER, "db", true),
        (kind::DEFAULTS, "standby", true),
        (kind::INTENTIONS, "db", false),
        (kind::INTENTIONS, "other", false),
        (kind::DEFAULTS, "other", false),
        (kind::INGRESS, "edge", false),
        (kind::EXPORTS, "default", false),
    ] {
        let events = write(&mut store, vec![row(kind, name, &[])], Vec::new());
        assert_eq!(wakes(&events, &topics), is_woken, "{kind} {name}");
    }
}

#[test]
fn a_query_about_many_services_waits_for_any_entry() {
    let many: Vec<_> = (0..TOPICS_MAX).map(|number| format!("s{number}")).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    let mut store = fresh();
    write(
        &mut store,
        vec![row(kind::ROUTER, "web", &many)],
        Vec::new(),
    );
    for query in [
        related(&many, &[]),
        related(&[], &many),
        related(&["web"], &["web"]),
    ] {
        assert_eq!(topics_of(&store.view(), &query), [Topic::ConfigEntries]);
    }
}
