//! Lets the proxies of an agent share their waits for the first instance of a service.
//!
//! A blocking query returns when the index of its answer rises. For a service without instances,
//! changes to other services raise that index too, so the query often returns the same empty list.
//! The agent runs one query for all waiting proxies, and ignores those answers. Otherwise, each
//! change to the catalog would make all those proxies read their instances again.
//!
//! Invariant: the first answer with an instance ends a wait, for every proxy that has joined it.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OnceCell;
use tokio::time::timeout;
use tribune_base::task::Task;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_state::catalog::CatalogBody;
use tribune_state::{Body, Index};

use crate::control::{NextAnswer, QUIET_TIME_MAX};
use crate::wait_table::WaitTable;

/// The memory limit of the table of waits.
const WAITS_BYTES_MAX: usize = 4 << 20;
/// The estimated memory for one wait in the table, not counting the texts in its key.
const WAIT_FIXED_BYTES: usize = 200;

/// What the proxies that share a wait have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WaitKey {
    /// Empty for the agent's own datacenter.
    pub datacenter: String,
    /// The encoded query, including the token.
    pub query: Vec<u8>,
    /// True if the list is empty only because the token may not read its instances.
    pub is_filtered: bool,
}

/// The running waits.
#[derive(Default)]
pub(crate) struct AbsenceWaits(Mutex<WaitTable<WaitKey, SharedWait, WAITS_BYTES_MAX>>);

struct SharedWait {
    /// The index of the empty list with which the wait began.
    initial_index: Index,
    /// Set when the wait ends. The task of one proxy runs the blocking queries. If that task is
    /// cancelled, the task of another proxy takes over.
    end: OnceCell<()>,
}

impl AbsenceWaits {
    /// Waits until the empty list of instances in `known` may have changed, but at most for
    /// `QUIET_TIME_MAX`. `ask` starts a blocking query for the answer that follows the given one.
    pub async fn wait(
        &self,
        key: WaitKey,
        known: Arc<SharedAnswer>,
        ask: impl Fn(&Arc<SharedAnswer>) -> Task<NextAnswer>,
    ) {
        let wait = self.join_or_create(key, known.answer().index);
        let end = wait.end.get_or_init(|| skip_empty_answers(known, ask));
        let _ = timeout(QUIET_TIME_MAX, end).await;
    }

    fn join_or_create(&self, key: WaitKey, known_index: Index) -> Arc<SharedWait> {
        let mut waits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A wait for a higher index could miss the instance, for example in a replaced cluster.
        let running = waits
            .find(&key)
            .filter(|wait| !wait.end.initialized() && wait.initial_index <= known_index);
        running.unwrap_or_else(|| {
            let wait = SharedWait {
                initial_index: known_index,
                end: OnceCell::new(),
            };
            let bytes = WAIT_FIXED_BYTES + key.datacenter.len() + key.query.len();
            waits.insert(key, wait, bytes)
        })
    }
}

/// Repeats a blocking query until it returns no answer, returns an instance, or `is_filtered`
/// changes.
async fn skip_empty_answers(
    mut known: Arc<SharedAnswer>,
    ask: impl Fn(&Arc<SharedAnswer>) -> Task<NextAnswer>,
) {
    while let Some(next) = ask(&known).await {
        if !is_empty(&next) || next.answer().is_filtered != known.answer().is_filtered {
            return;
        }
        known = next;
    }
}

fn is_empty(shared: &SharedAnswer) -> bool {
    matches!(&shared.answer().body, Body::Catalog(CatalogBody::Instances(rows)) if rows.is_empty())
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::sync::oneshot;
    use tokio::time::advance;
    use tribune_base::task::boxed;
    use tribune_cluster::Contact;
    use tribune_state::catalog::Instance;
    use tribune_state::{Answer, LogIndex};

    use super::*;

    fn empty_list(index: u64) -> Answer {
        Answer {
            index: Index(index),
            index_without_wait: Index(index),
            at: LogIndex(index),
            body: Body::Catalog(CatalogBody::Instances(Vec::new())),
            is_filtered: false,
        }
    }

    fn list_with_an_instance(index: u64) -> Answer {
        let instance = Instance {
            node: Arc::default(),
            service: Arc::default(),
            checks: Vec::new().into(),
        };
        Answer {
            body: Body::Catalog(CatalogBody::Instances(vec![instance])),
            ..empty_list(index)
        }
    }

    fn shared(answer: Answer) -> Arc<SharedAnswer> {
        Arc::new(SharedAnswer::of_server(answer, Contact::default()))
    }

    struct BlockingQuery {
        index: u64,
        answer: oneshot::Sender<NextAnswer>,
    }

    #[derive(Clone, Default)]
    struct World {
        waits: Arc<AbsenceWaits>,
        queries: Arc<Mutex<Vec<BlockingQuery>>>,
    }

    impl World {
        /// Returns a proxy that has read an empty list at `index`, and has begun to wait.
        fn proxy(&self, service: &str, index: u64) -> Task {
            let World { waits, queries } = self.clone();
            let key = WaitKey {
                datacenter: String::new(),
                query: service.into(),
                is_filtered: false,
            };
            let ask = move |known: &Arc<SharedAnswer>| {
                let (answer, receiver) = oneshot::channel();
                let index = known.answer().index.0;
                queries
                    .lock()
                    .unwrap()
                    .push(BlockingQuery { index, answer });
                boxed(async { receiver.await.unwrap() })
            };
            let known = shared(empty_list(index));
            let mut proxy = boxed(async move { waits.wait(key, known, ask).await });
            assert!(!is_woken(&mut proxy));
            proxy
        }

        /// Returns the index of each query that waits for an answer.
        fn open_queries(&self) -> Vec<u64> {
            let mut queries = self.queries.lock().unwrap();
            queries.retain(|query| !query.answer.is_closed());
            queries.iter().map(|query| query.index).collect()
        }

        /// Answers the only open query.
        fn answer(&self, answer: Option<Answer>) {
            assert_eq!(self.open_queries().len(), 1);
            let query = self.queries.lock().unwrap().remove(0);
            assert!(query.answer.send(answer.map(shared)).is_ok());
        }
    }

    fn is_woken(proxy: &mut Task) -> bool {
        let context = &mut Context::from_waker(Waker::noop());
        proxy.as_mut().poll(context).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn proxies_share_one_query_and_sleep_through_its_empty_answers() {
        let hidden_list = Answer {
            is_filtered: true,
            ..empty_list(9)
        };
        let query_has_failed = None;
        for last_answer in [
            Some(list_with_an_instance(9)),
            Some(hidden_list),
            query_has_failed,
        ] {
            let world = World::default();
            let mut proxies = [world.proxy("web", 1), world.proxy("web", 2)];
            for index in 2..5 {
                world.answer(Some(empty_list(index)));
                assert!(!proxies.iter_mut().any(is_woken));
                assert_eq!(world.open_queries(), [index]);
            }
            world.answer(last_answer);
            assert!(proxies.iter_mut().all(is_woken));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_joins_no_wait_for_another_query_or_a_higher_index() {
        let world = World::default();
        let _proxies = [
            world.proxy("web", 900),
            world.proxy("db", 901),
            world.proxy("web", 2),
        ];
        assert_eq!(world.open_queries(), [900, 901, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_joins_no_wait_that_has_ended() {
        let world = World::default();
        let [mut first, _slow] = [world.proxy("web", 1), world.proxy("web", 1)];
        world.answer(None);
        assert!(is_woken(&mut first));
        let _later = world.proxy("web", 2);
        assert_eq!(world.open_queries(), [2]);
    }

    #[tokio::test(start_paused = true)]
    async fn another_proxy_takes_over_the_query_of_one_that_has_stopped() {
        let world = World::default();
        let [first, mut second] = [world.proxy("web", 1), world.proxy("web", 1)];
        drop(first);
        assert!(!is_woken(&mut second));
        world.answer(None);
        assert!(is_woken(&mut second));
    }

    #[tokio::test(start_paused = true)]
    async fn empty_answers_do_not_prolong_a_wait() {
        let world = World::default();
        let mut proxy = world.proxy("web", 1);
        advance(QUIET_TIME_MAX / 2).await;
        world.answer(Some(empty_list(2)));
        assert!(!is_woken(&mut proxy));
        advance(QUIET_TIME_MAX / 2).await;
        assert!(is_woken(&mut proxy));
    }
}
