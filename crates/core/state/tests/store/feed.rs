//! The feed against the state itself: a reader that applies its batches has the same answers.

use proptest::collection::vec;
use proptest::prelude::*;
use serde::Serialize;
use tribune_state::cluster_settings::SystemCommand;
use tribune_state::codec::{append, decode_answer, encode_answer};
use tribune_state::feed::{
    Batch, BatchReuse, Change, FeedQuery, FeedTopic, JOURNAL_BYTES_MAX, Position, ResetCause, Row,
    Scope, TopicRows,
};
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::level::LEVEL_MAX;
use tribune_state::replication::begin_epoch;
use tribune_state::{Body, Command, Event, Index, LogIndex, Permissions, Query, Store, View};

use crate::support::strategies::{command, queries};
use crate::support::{apply, fresh, restored, wakes};

fn feed(topic: &FeedTopic, after: Option<Position>, is_for_view: bool) -> Query {
    Query::Feed(Box::new(FeedQuery {
        topics: vec![topic.clone()],
        after,
        is_for_view,
    }))
}

fn read(store: &Store, query: &Query) -> (Index, Batch) {
    read_view(&store.view(), query)
}

fn read_view(view: &View, query: &Query) -> (Index, Batch) {
    let sent = encode_answer(&view.answer(query, &Permissions::All), usize::MAX).unwrap();
    let answer = decode_answer(&sent).unwrap();
    let Body::Feed(batch) = answer.body else {
        panic!("{answer:?}")
    };
    (answer.index, *batch)
}

fn put(store: &mut Store, key: &str, bytes: usize) -> Vec<Event> {
    let value = vec![b'v'; bytes].into();
    let set = KvSet {
        key: key.into(),
        value,
        flags: store.at().0,
    };
    apply(store, Command::Kv(KvCommand::Set(set)))
}

fn with_cluster() -> Store {
    let mut store = fresh();
    let id = uuid::Uuid::from_u128(u128::MAX);
    apply(&mut store, Command::System(SystemCommand::ClusterId(id)));
    store
}

fn bytes(value: &impl Serialize) -> Vec<u8> {
    append(value, Vec::new())
}

struct Reader {
    topic: FeedTopic,
    rows: TopicRows,
    index: Index,
    position: Option<Position>,
}

impl Reader {
    fn follow(&mut self, view: &View, is_for_view: bool) {
        let (_, batch) = read_view(view, &feed(&self.topic, self.position, is_for_view));
        if let Some((_, rows)) = batch.snapshot {
            self.rows = rows.into();
        }
        batch
            .changes
            .iter()
            .for_each(|change| self.rows.apply(change));
        self.index = batch.topic_index.map_or(self.index, |it| it.index);
        self.position = Some(batch.end);
    }
}

fn reader(topic: FeedTopic) -> Reader {
    Reader {
        topic,
        rows: TopicRows::default(),
        index: Index(0),
        position: None,
    }
}

/// One reader for each topic, with the queries that its rows can answer.
fn readers_with_queries() -> Vec<(Reader, Vec<Query>)> {
    let mut readers: Vec<(Reader, Vec<Query>)> = Vec::new();
    for query in queries() {
        let Some(topic) = FeedTopic::of(&query) else {
            continue;
        };
        match readers.iter().position(|(known, _)| known.topic == topic) {
            Some(at) => readers[at].1.push(query),
            None => readers.push((reader(topic), vec![query])),
        }
    }
    readers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_view_has_the_answers_and_indexes_of_the_state(steps in vec((command(), 0..8_u8), 0..40)) {
        let mut store = with_cluster();
        let mut readers = readers_with_queries();
        for (command, step) in steps {
            apply(&mut store, command);
            if step == 0 {
                store = restored(&store);
            }
            let view = store.view();
            for (reader, queries) in readers.iter_mut().filter(|_| step < 5) {
                reader.follow(&view, true);
                for query in queries.iter() {
                    let answer = view.answer(query, &Permissions::All);
                    let body = reader.rows.answer(query).unwrap();
                    prop_assert_eq!(bytes(&body), bytes(&answer.body));
                    let indexes = [answer.index, answer.index_without_wait];
                    prop_assert_eq!([reader.index; 2], indexes, "{:?}", query);
                }
            }
        }
    }

    #[test]
    fn each_change_wakes_its_readers_and_has_the_row_before(commands in vec(command(), 0..50)) {
        let mut store = with_cluster();
        let topics = [
            FeedTopic::Services, FeedTopic::Service("web".into()), FeedTopic::Nodes,
            FeedTopic::NodeChecks("n2".into()), FeedTopic::ServiceChecks("db".into()),
            FeedTopic::Checks, FeedTopic::Prefix("a".into()), FeedTopic::Key("a/b".into()),
        ];
        let mut readers = topics.map(reader);
        readers.iter_mut().for_each(|reader| reader.follow(&store.view(), false));
        for command in commands {
            let before = store.view();
            let events = apply(&mut store, command);
            let view = store.view();
            for reader in &mut readers {
                let query = feed(&reader.topic, reader.position, false);
                let (index, batch) = read_view(&view, &query);
                prop_assert!(batch.snapshot.is_none());
                prop_assert_eq!(index > before.index(), !batch.changes.is_empty());
                prop_assert!(batch.changes.is_empty() || wakes(&events, &before.topics(&query)));
                for change in &batch.changes {
                    let rows = Vec::from(reader.rows.clone());
                    let is_known = |row| rows.iter().any(|known| bytes(known) == bytes(row));
                    prop_assert!(change.before.iter().all(is_known), "{:?}", change);
                    reader.rows.apply(change);
                }
                reader.position = Some(batch.end);
                let (_, all) = read_view(&view, &feed(&reader.topic, None, false));
                let all = TopicRows::from(all.snapshot.unwrap().1);
                prop_assert_eq!(bytes(&reader.rows), bytes(&all));
            }
        }
    }

    /// A group reads from one position, and a reader at another takes its batch only if that is
    /// what it would read itself.
    #[test]
    fn a_batch_fits_only_a_reader_that_would_read_the_same(
        is_ours in vec(any::<bool>(), 1..8),
        at in any::<[prop::sample::Index; 3]>(),
    ) {
        let (mut store, topic) = (with_cluster(), FeedTopic::Key("a".into()));
        let mut stores = vec![store.clone()];
        for is_ours in is_ours {
            put(&mut store, if is_ours { "a" } else { "b" }, 1);
            stores.push(store.clone());
        }
        let [from, until, reader] = at.map(|at| at.get(&stores));
        let end = |store| read(store, &feed(&topic, None, false)).1.end;
        let (_, batch) = read(until, &feed(&topic, Some(end(from)), false));
        let (_, own) = read(until, &feed(&topic, Some(end(reader)), false));
        prop_assume!(from.at() < until.at());
        match batch.fit(end(from), end(reader)) {
            BatchReuse::Known => prop_assert!(own.changes.is_empty()),
            BatchReuse::Next => prop_assert_eq!(bytes(&own.changes), bytes(&batch.changes)),
            BatchReuse::Gap => prop_assert!(from.at() != reader.at()),
        }
    }
}

#[test]
fn a_reader_goes_on_in_the_middle_of_an_entry() {
    let mut store = with_cluster();
    let topic = FeedTopic::Prefix("a".into());
    ["a1", "a2", "a3"]
        .into_iter()
        .for_each(|key| drop(put(&mut store, key, 1)));
    apply(&mut store, Command::Kv(KvCommand::DeleteTree("a".into())));
    let end = read(&store, &feed(&topic, None, false)).1.end;
    let (_, rest) = read(
        &store,
        &feed(
            &topic,
            Some(Position {
                place: Some(0),
                ..end
            }),
            false,
        ),
    );
    assert_eq!(
        Vec::from_iter(rest.changes.iter().map(|change| change.place)),
        [1, 2]
    );
}

#[test]
fn views_and_clones_of_a_store_have_only_their_own_changes() {
    let mut store = with_cluster();
    let topic = FeedTopic::Prefix("".into());
    let start = read(&store, &feed(&topic, None, false)).1.end;
    let keys = |store: &Store| {
        let answer = store
            .view()
            .answer(&feed(&topic, Some(start), false), &Permissions::All);
        let Body::Feed(batch) = answer.body else {
            panic!("{answer:?}")
        };
        let key = |change: &Change| match &change.after {
            Some(Row::Key(row)) => row.key_owned().to_string(),
            other => panic!("{other:?}"),
        };
        batch.changes.iter().map(key).collect::<Vec<_>>()
    };
    let mut expected = Vec::new();
    for number in 0..600 {
        let earlier = store.clone();
        let mut other = store.clone();
        let mut writers = [
            (&mut store, number.to_string()),
            (&mut other, "other".to_owned()),
        ];
        writers.rotate_left(number % 2);
        writers
            .into_iter()
            .for_each(|(store, key)| drop(put(store, &key, 1)));
        assert_eq!(keys(&earlier), expected);
        assert_eq!(
            keys(&other),
            [&expected[..], &["other".to_owned()]].concat()
        );
        expected.push(number.to_string());
        assert_eq!(keys(&store), expected);
    }
}

#[test]
fn the_journal_is_bounded_and_only_a_reader_that_missed_changes_is_reset() {
    let mut store = with_cluster();
    let mut turns = 0;
    let [quiet, busy] = ["quiet", "busy"].map(|key| FeedTopic::Key(key.into()));
    put(&mut store, "quiet", 1);
    let start = read(&store, &feed(&quiet, None, false)).1.end;
    for _ in 0..40 {
        let before = store.view();
        let position = Position {
            index: before.index(),
            ..start
        };
        let query = feed(&quiet, Some(position), false);
        let events = put(&mut store, "busy", 500 << 10);
        let is_woken =
            wakes(&events, &before.topics(&query)) && read(&store, &query).0 > position.index;
        turns += usize::from(is_woken);
        assert!(store.view().journal_bytes() <= JOURNAL_BYTES_MAX);
    }
    assert_eq!(turns, 4);
    let cause = |topic, after| {
        read(&store, &feed(topic, Some(after), false))
            .1
            .snapshot
            .map(|it| it.0)
    };
    assert_eq!(
        (cause(&quiet, start), cause(&busy, start)),
        (None, Some(ResetCause::TooOld))
    );
    let ahead = Position {
        index: Index(1000),
        ..start
    };
    assert_eq!(
        cause(&quiet, ahead),
        None,
        "it was at a server with a newer state"
    );
    for scope in [None, Some(Scope::default())] {
        assert_eq!(
            cause(&quiet, Position { scope, ..ahead }),
            Some(ResetCause::UnknownPosition)
        );
    }
    let scope = start.scope.map(|scope| Scope {
        permissions: 7,
        ..scope
    });
    assert_eq!(
        cause(&quiet, Position { scope, ..start }),
        Some(ResetCause::Permissions)
    );
}

#[test]
fn a_view_follows_an_index_that_reaping_raises_below_its_position() {
    let mut store = with_cluster();
    let topic = FeedTopic::Prefix("a/".into());
    let mut view = reader(topic.clone());
    put(&mut store, "a/1", 1);
    put(&mut store, "a/2", 1);
    apply(&mut store, Command::Kv(KvCommand::DeleteTree("a/".into())));
    put(&mut store, "b", 1);
    view.follow(&store.view(), true);
    let before = view.index;
    let through = store.view().index();

    // Both tombstones have the same index, so only the first one raises the floor.
    for _ in 0..2 {
        let reap = SystemCommand::ReapOldest { through, most: 1 };
        apply(&mut store, Command::System(reap));
        view.follow(&store.view(), true);
        assert_eq!(
            view.index,
            store.view().answer(&topic.query(), &Permissions::All).index
        );
    }
    assert!(view.index > before);
}

fn with_epochs() -> Store {
    let mut store = with_cluster();
    apply(&mut store, Command::System(SystemCommand::Level(LEVEL_MAX)));
    store
}

/// The number stands for the leader's random number.
fn elect(store: &mut Store, number: u64) {
    store.skip(LogIndex(store.at().0 + 1));
    let command = begin_epoch(&store.view(), number << 40).unwrap();
    apply(store, command);
}

#[test]
fn an_election_resets_no_reader() {
    let mut store = with_epochs();
    let topic = FeedTopic::Key("a".into());
    let start = read(&store, &feed(&topic, None, false)).1.end;
    put(&mut store, "a", 1);
    elect(&mut store, 1);
    put(&mut store, "a", 2);
    let (_, batch) = read(&store, &feed(&topic, Some(start), false));
    assert_eq!((batch.snapshot.is_some(), batch.changes.len()), (false, 2));
    assert_eq!(batch.end.scope, start.scope);

    let within_batch = Position {
        index: batch.changes[0].index,
        ..batch.end
    };
    let (_, rest) = read(&store, &feed(&topic, Some(within_batch), false));
    assert_eq!((rest.snapshot.is_some(), rest.changes.len()), (false, 1));
}

#[test]
fn a_read_between_an_election_and_its_epoch_causes_no_reset() {
    for election_count in [1, 2] {
        let mut store = with_epochs();
        let topic = FeedTopic::Key("a".into());
        put(&mut store, "a", 1);
        for _ in 0..election_count {
            store.skip(LogIndex(store.at().0 + 1));
        }
        let between = read(&store, &feed(&topic, None, false)).1.end;
        let command = begin_epoch(&store.view(), 1 << 40).unwrap();
        apply(&mut store, command);
        put(&mut store, "a", 2);
        let (_, batch) = read(&store, &feed(&topic, Some(between), false));
        assert_eq!((batch.snapshot.is_some(), batch.changes.len()), (false, 1));
    }
}

#[test]
fn a_reader_that_has_seen_lost_writes_wakes_and_is_never_continued() {
    let topic = FeedTopic::Key("a".into());
    for (was_restarted, lost_writes) in [(false, 1), (false, 5), (true, 5)] {
        let mut store = with_epochs();
        let image = store.clone();
        if was_restarted {
            elect(&mut store, 1);
        }
        for _ in 0..lost_writes {
            put(&mut store, "a", 1);
        }
        let lost = read(&store, &feed(&topic, None, false)).1.end;

        store = image;
        elect(&mut store, 2);
        for _ in 0..10 {
            let (index, batch) = read(&store, &feed(&topic, Some(lost), false));
            assert!(index > lost.index);
            let is_ahead = store.view().index() < lost.index;
            assert_eq!(batch.is_reader_ahead(index), is_ahead);
            assert_eq!(batch.rewinds(lost), !is_ahead);
            put(&mut store, "other", 1);
        }
        assert!(
            read(&store, &feed(&topic, Some(Position::UNKNOWN), false))
                .1
                .rewinds(lost)
        );
    }
}

#[test]
fn in_the_first_epoch_a_position_has_the_bytes_of_earlier_versions() {
    for store in [with_cluster(), with_epochs()] {
        let end = read(&store, &feed(&FeedTopic::Nodes, None, false)).1.end;
        let cluster = store.view().system().cluster_id.as_fields().0;
        assert_eq!(
            bytes(&end),
            bytes(&(end.index, None::<u32>, Some((cluster, 0_u64))))
        );
    }
}
