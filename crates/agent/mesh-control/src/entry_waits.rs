//! Lets the proxies of an agent share their waits for a change of configuration entries.
//!
//! A wait is a blocking query to the servers. All entries have one index, but a write wakes only
//! the queries that it concerns. So proxies with the same rows know them under different indexes,
//! and without sharing, the agent would send one blocking query for each index.
//!
//! Invariant: a proxy joins only a wait for the same query with the same token, which began
//! with the same rows at no later index. Any change of its rows therefore ends that wait.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OnceCell;
use tribune_base::task::Task;
use tribune_cluster::shared_answer::{Rows, SharedAnswer};
use tribune_state::codec::encoded_bytes;
use tribune_state::config_entry::{EntryQuery, EntryRow};
use tribune_state::{Caller, Index};

use crate::control::NextAnswer;
use crate::wait_table::WaitTable;

/// The memory limit of the `EntryWaits` table, enough for about 10,000 services.
const WAITS_BYTES_MAX: usize = 8 << 20;
/// The estimated memory for one blocking query in the `EntryWaits` table, not counting its ACL
/// token and the names that it asks for.
const WAIT_FIXED_BYTES: usize = 320;

type EntryRows = Rows<Vec<Arc<EntryRow>>>;
type WaitKey = (Caller, EntryQuery);

/// The running blocking queries, by token and query.
#[derive(Default)]
pub(crate) struct EntryWaits(Mutex<WaitTable<WaitKey, SharedWait, WAITS_BYTES_MAX>>);

/// One blocking query, for whose answer several proxies may be waiting.
struct SharedWait {
    /// The configuration entries, with their index, that were known when this blocking query
    /// started. The query waits for them to change.
    initial_rows: EntryRows,
    /// The result of the blocking query that several proxies share. The task of one proxy runs the
    /// query. If that task is cancelled, the task of another proxy takes over.
    answer: OnceCell<NextAnswer>,
}

impl EntryWaits {
    /// Waits until the configuration entries in `known` may have changed, and returns the new query
    /// result, which is never older than `known`. On `None`, the caller must read the entries
    /// itself.
    ///
    /// If another proxy already runs a blocking query for the same entries, this call shares it.
    /// Otherwise it calls `ask` with the answer that `known` came from, to start one.
    pub async fn next(
        &self,
        key: WaitKey,
        known: EntryRows,
        ask: impl FnOnce(&Arc<SharedAnswer>) -> Task<NextAnswer>,
    ) -> NextAnswer {
        let wait = self.join_or_create(key, &known);
        let delivered = wait.answer.get_or_init(|| ask(known.shared())).await;
        delivered
            .clone()
            .filter(|shared| shared.answer().index >= index(&known))
    }

    /// Returns the blocking query with which a proxy waits for a change of the configuration
    /// entries in `known`. This is another proxy's running query if that can be shared, and
    /// otherwise a new one.
    fn join_or_create(&self, key: WaitKey, known: &EntryRows) -> Arc<SharedWait> {
        let new_wait = || SharedWait {
            // `share` makes another handle to the same rows, without copying them.
            initial_rows: known.share(),
            answer: OnceCell::new(),
        };
        let mut waits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let running = waits.find(&key).filter(|wait| !wait.answer.initialized());
        match running {
            // Another proxy has already started the same blocking query, but from a newer index
            // than the one that this proxy has seen. This proxy is behind, so it needs a separate
            // query, which will return at once. Leave the existing query in `waits`, where proxies
            // that are up to date can still share it.
            Some(wait) if index(&wait.initial_rows) > index(known) => Arc::new(new_wait()),
            // Another proxy has already started the same blocking query, and at that time it had
            // the same configuration entries as this proxy has. Both proxies are waiting for those
            // entries to change, so they can share one query, even if their indexes differ.
            Some(wait) if *wait.initial_rows == **known => wait,
            _ => {
                let bytes = WAIT_FIXED_BYTES + encoded_bytes(&key);
                waits.insert(key, new_wait(), bytes)
            }
        }
    }
}

fn index(rows: &EntryRows) -> Index {
    rows.shared().answer().index
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::{Context, Poll, Waker};

    use proptest::collection::vec;
    use proptest::prelude::*;
    use tribune_base::task::boxed;
    use tribune_cluster::Contact;
    use tribune_state::{Answer, Body, LogIndex, Secret, query};

    use super::*;

    const PROXIES: usize = 4;

    /// A server with one entry that the proxies read, and others that move only the index.
    #[derive(Default)]
    struct Server {
        index: u64,
        /// Zero if the entry does not exist.
        content: u8,
        /// The answers to the blocking queries so far; none while one waits.
        answers: Vec<NextAnswer>,
    }

    impl Server {
        /// Rows may differ in nothing but their content, as after a restore.
        fn answer(&self) -> Arc<SharedAnswer> {
            let row = EntryRow {
                kind: "service-intentions".into(),
                name: "web".into(),
                json: Secret::new(self.content.to_string()),
                links: Vec::new(),
                addresses: Vec::new(),
                create_index: Index(1),
                modify_index: Index(1),
            };
            let body = Body::Entries(Vec::from_iter((self.content > 0).then(|| Arc::new(row))));
            let index = Index(self.index);
            let at = LogIndex(self.index);
            let answer = Answer {
                index,
                index_without_wait: index,
                at,
                body,
                is_filtered: false,
            };
            Arc::new(SharedAnswer::of_server(answer, Contact::default()))
        }

        fn write(&mut self, content: u8) {
            self.index += 1;
            self.content = content;
            let answer = self.answer();
            for waiting in self.answers.iter_mut().filter(|answer| answer.is_none()) {
                *waiting = Some(answer.clone());
            }
        }
    }

    fn which() -> EntryQuery {
        EntryQuery::Related {
            chains: Vec::new(),
            destinations: vec!["web".into()],
        }
    }

    fn rows(answer: Arc<SharedAnswer>) -> EntryRows {
        Rows::of(answer, query::entries(which()).rows).unwrap()
    }

    #[derive(Clone, Default)]
    struct World {
        server: Arc<Mutex<Server>>,
        waits: Arc<EntryWaits>,
    }

    struct Proxy {
        known: EntryRows,
        next: Task<NextAnswer>,
    }

    impl World {
        fn current(&self) -> EntryRows {
            rows(self.server.lock().unwrap().answer())
        }

        fn ask(&self, known: &Arc<SharedAnswer>) -> Task<NextAnswer> {
            let mut locked = self.server.lock().unwrap();
            let at_once = (locked.index > known.answer().index.0).then(|| locked.answer());
            let server = self.server.clone();
            let number = locked.answers.len();
            locked.answers.push(at_once);
            boxed(poll_fn(move |_| {
                match server.lock().unwrap().answers[number].clone() {
                    None => Poll::Pending,
                    answer => Poll::Ready(answer),
                }
            }))
        }

        fn subscribe(&self, caller: Caller, known: EntryRows) -> Proxy {
            let world = self.clone();
            let shared = known.share();
            let next = boxed(async move {
                world
                    .waits
                    .next((caller, which()), shared, |known| world.ask(known))
                    .await
            });
            Proxy { known, next }
        }

        /// Lets a proxy take its next rows. False if it still waits.
        fn run(&self, proxy: &mut Proxy) -> bool {
            let context = &mut Context::from_waker(Waker::noop());
            let Poll::Ready(next) = proxy.next.as_mut().poll(context) else {
                return false;
            };
            let new = next.map_or_else(|| self.current(), rows);
            assert!(
                index(&new) >= index(&proxy.known),
                "a proxy went back in time"
            );
            *proxy = self.subscribe(Caller::Anonymous, new);
            true
        }

        fn requests(&self) -> usize {
            self.server.lock().unwrap().answers.len()
        }
    }

    #[test]
    fn proxies_with_the_same_rows_and_token_share_one_request_and_its_answer() {
        let world = World::default();
        let mut proxies = Vec::new();
        for (caller, requests) in [
            (Caller::Anonymous, 1),
            (Caller::Anonymous, 1),
            (Caller::Server, 2),
        ] {
            world.server.lock().unwrap().index += 1;
            let mut proxy = world.subscribe(caller, world.current());
            assert!(!world.run(&mut proxy));
            assert_eq!(world.requests(), requests);
            proxies.push(proxy);
        }
        world.server.lock().unwrap().write(1);
        assert!(
            proxies
                .iter_mut()
                .all(|proxy| world.run(proxy) && proxy.known.len() == 1)
        );
        assert!(Arc::ptr_eq(
            proxies[0].known.shared(),
            proxies[1].known.shared()
        ));
    }

    #[test]
    fn a_proxy_does_not_join_a_wait_for_an_index_that_the_servers_have_not_reached() {
        let world = World::default();
        let ahead = rows(
            Server {
                index: 9,
                ..Server::default()
            }
            .answer(),
        );
        let mut proxies =
            [ahead, world.current()].map(|known| world.subscribe(Caller::Anonymous, known));
        assert!(proxies.iter_mut().all(|proxy| !world.run(proxy)));
        assert_eq!(world.requests(), 2);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(u8),
        WriteOtherEntry,
        Run(usize),
        Restart(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            2 => (0..3_u8).prop_map(Step::Write),
            1 => Just(Step::WriteOtherEntry),
            6 => (0..PROXIES).prop_map(Step::Run),
            2 => (0..PROXIES).prop_map(Step::Restart),
        ]
    }

    proptest! {
        #[test]
        fn no_proxy_keeps_waiting_with_old_rows(steps in vec(step(), 0..60)) {
            let world = World::default();
            let start = || world.subscribe(Caller::Anonymous, world.current());
            let mut proxies = [(); PROXIES].map(|()| start());
            for step in steps {
                match step {
                    Step::Write(content) => world.server.lock().unwrap().write(content),
                    Step::WriteOtherEntry => world.server.lock().unwrap().index += 1,
                    Step::Run(number) => _ = world.run(&mut proxies[number]),
                    Step::Restart(number) => proxies[number] = start(),
                }
            }
            // A proxy takes an old answer, then the current one, and then waits.
            for _ in 0..3 * PROXIES {
                proxies.iter_mut().for_each(|proxy| _ = world.run(proxy));
            }
            for proxy in &mut proxies {
                prop_assert!(!world.run(proxy), "it never comes to rest");
                prop_assert_eq!(proxy.known.to_vec(), world.current().to_vec());
            }
        }
    }
}
