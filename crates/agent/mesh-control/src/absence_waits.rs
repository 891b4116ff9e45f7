//! Lets the proxies of an agent share their waits for the first instance of a service.
//!
//! A service without instances reports an index that other services raise too, so a blocking query
//! for it often returns with the same empty list. One query for all proxies absorbs these answers.
//! Otherwise, each change to the catalog would make all those proxies read their instances again.
//!
//! Invariant: the first answer with an instance ends a wait, for every proxy that has joined it.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OnceCell;
use tokio::time::timeout;
use tribune_base::task::Task;
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_state::Body;
use tribune_state::catalog::CatalogBody;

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

/// The running waits. Each cell is set when its wait ends. The task of one proxy runs the blocking
/// queries, and if that task is cancelled, the task of another proxy takes over.
#[derive(Default)]
pub(crate) struct AbsenceWaits(Mutex<WaitTable<WaitKey, OnceCell<()>, WAITS_BYTES_MAX>>);

impl AbsenceWaits {
    /// Waits until the empty list of instances in `known` may have changed, but at most for
    /// `QUIET_TIME_MAX`. `ask` starts a blocking query for the answer that follows the given one.
    pub async fn wait(
        &self,
        key: WaitKey,
        known: Arc<SharedAnswer>,
        ask: impl Fn(&Arc<SharedAnswer>) -> Task<NextAnswer>,
    ) {
        let wait = self.join_or_create(key);
        let end = wait.get_or_init(|| skip_empty_answers(known, ask));
        let _ = timeout(QUIET_TIME_MAX, end).await;
    }

    fn join_or_create(&self, key: WaitKey) -> Arc<OnceCell<()>> {
        let mut waits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let running = waits.find(&key).filter(|wait| !wait.initialized());
        running.unwrap_or_else(|| {
            let bytes = WAIT_FIXED_BYTES + key.datacenter.len() + key.query.len();
            waits.insert(key, OnceCell::new(), bytes)
        })
    }
}

/// Repeats a blocking query until it ends without an answer, has an instance, or is empty for
/// another reason than `known`.
async fn skip_empty_answers(
    mut known: Arc<SharedAnswer>,
    ask: impl Fn(&Arc<SharedAnswer>) -> Task<NextAnswer>,
) {
    while let Some(next) = ask(&known).await {
        let has_same_reason = next.answer().is_filtered == known.answer().is_filtered;
        if !(is_empty(&next) && has_same_reason) {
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
    use tribune_state::{Answer, Index, LogIndex};

    use super::*;

    fn empty_list(is_filtered: bool) -> Arc<SharedAnswer> {
        list(Vec::new(), is_filtered)
    }

    fn list_with_an_instance() -> Arc<SharedAnswer> {
        let instance = Instance {
            node: Arc::default(),
            service: Arc::default(),
            checks: Vec::new().into(),
        };
        list(vec![instance], false)
    }

    fn list(instances: Vec<Instance>, is_filtered: bool) -> Arc<SharedAnswer> {
        let answer = Answer {
            index: Index(1),
            index_without_wait: Index(1),
            at: LogIndex(1),
            body: Body::Catalog(CatalogBody::Instances(instances)),
            is_filtered,
        };
        Arc::new(SharedAnswer::of_server(answer, Contact::default()))
    }

    #[derive(Clone, Default)]
    struct World {
        waits: Arc<AbsenceWaits>,
        /// The blocking queries that have no answer yet.
        queries: Arc<Mutex<Vec<oneshot::Sender<NextAnswer>>>>,
    }

    impl World {
        fn proxy(&self) -> Task {
            let World { waits, queries } = self.clone();
            let key = WaitKey {
                datacenter: String::new(),
                query: b"web".to_vec(),
                is_filtered: false,
            };
            let ask = move |_: &Arc<SharedAnswer>| {
                let (sender, receiver) = oneshot::channel();
                queries.lock().unwrap().push(sender);
                boxed(async { receiver.await.unwrap() })
            };
            boxed(async move { waits.wait(key, empty_list(false), ask).await })
        }

        /// Answers the only open query.
        fn answer(&self, answer: NextAnswer) {
            let mut queries = self.queries.lock().unwrap();
            queries.retain(|query| !query.is_closed());
            assert_eq!(queries.len(), 1);
            assert!(queries.remove(0).send(answer).is_ok());
        }
    }

    fn is_woken(proxy: &mut Task) -> bool {
        let context = &mut Context::from_waker(Waker::noop());
        proxy.as_mut().poll(context).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn proxies_share_one_query_and_sleep_through_its_empty_answers() {
        let query_has_failed = None;
        for last_answer in [
            Some(list_with_an_instance()),
            Some(empty_list(true)),
            query_has_failed,
        ] {
            let world = World::default();
            let mut proxies = [world.proxy(), world.proxy()];
            for _ in 0..3 {
                assert!(!proxies.iter_mut().any(is_woken));
                world.answer(Some(empty_list(false)));
            }
            assert!(!proxies.iter_mut().any(is_woken));
            world.answer(last_answer);
            assert!(proxies.iter_mut().all(is_woken));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn another_proxy_takes_over_the_query_of_one_that_has_stopped() {
        let world = World::default();
        let [mut first, mut second] = [world.proxy(), world.proxy()];
        assert!(!is_woken(&mut first) && !is_woken(&mut second));
        drop(first);
        assert!(!is_woken(&mut second));
        world.answer(None);
        assert!(is_woken(&mut second));
    }

    #[tokio::test(start_paused = true)]
    async fn empty_answers_do_not_prolong_a_wait() {
        let world = World::default();
        let mut proxy = world.proxy();
        assert!(!is_woken(&mut proxy));
        advance(QUIET_TIME_MAX / 2).await;
        world.answer(Some(empty_list(false)));
        assert!(!is_woken(&mut proxy));
        advance(QUIET_TIME_MAX / 2).await;
        assert!(is_woken(&mut proxy));
    }
}
