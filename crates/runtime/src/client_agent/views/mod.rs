//! Drives the views of a client agent: runs their streams, and wakes those who wait for them.
//! [`Views`] makes the decisions.
//!
//! Invariant: nobody locks the requests while the views are locked.

mod file;
mod known;
mod read;
mod stream;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tribune_agent_core::views::{
    Confirmation, Content, Found, StreamId, TokenId, ViewEffect, Views,
};
use tribune_state::cache::Cache;
use tribune_state::catalog::CatalogBody;
use tribune_state::codec::{encode_answer, encode_query};
use tribune_state::feed::{FeedTopic, TopicIndex};
use tribune_state::{Answer, Body, Caller, Query};

pub(super) use self::file::save;
pub(super) use self::known::known_services;
pub(super) use self::read::ViewRead;
use super::Shared;
use super::answers::RememberedAnswer;
use crate::clock::{wall_ms, whole_ms};
use crate::cluster::Contact;
use crate::metrics::{ComputedGauge, Registry, count_as_f64};
use crate::shared::SharedAnswer;

/// The memory for the answers of views with their encodings.
const ANSWERS_BYTES_MAX: usize = 16 << 20;

/// How often idle views are forgotten, and the file is compared with the views.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
/// The file gets changed rows after this time, and the age of the others after the longer one.
const SAVE_ROWS_INTERVAL: Duration = Duration::from_secs(60);
const SAVE_AGES_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub struct ViewsConfig {
    /// The data directory, if views outlast a restart.
    pub data_dir: Option<PathBuf>,
    /// No older view answers.
    pub age_max: Duration,
    /// True to ask for the signatures that a keeper needs.
    pub is_keeper: bool,
}

impl Default for ViewsConfig {
    fn default() -> ViewsConfig {
        ViewsConfig { data_dir: None, age_max: Duration::MAX, is_keeper: false }
    }
}

pub(super) struct AgentViews {
    config: ViewsConfig,
    state: Mutex<State>,
    /// Held while the file is written.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    views: Views,
    streams: BTreeMap<StreamId, AbortOnDropHandle<()>>,
    /// An entry is dropped at the next change of its topic.
    waiting: BTreeMap<FeedTopic, watch::Sender<()>>,
    /// With the version of their views.
    answers: Cache<Query, (u64, Arc<SharedAnswer>), ANSWERS_BYTES_MAX>,
}

impl AgentViews {
    pub fn open(config: ViewsConfig) -> AgentViews {
        let state = State { views: file::load(&config), ..State::default() };
        AgentViews { config, state: Mutex::new(state), saving: Default::default() }
    }

    pub fn bytes(&self) -> usize {
        let state = self.lock();
        state.views.bytes() + state.answers.size()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Changes the views, and carries out what follows.
pub(super) fn step<T>(shared: &Arc<Shared>, change: impl FnOnce(&mut Views, Duration) -> T) -> T {
    let mut state = shared.copies.views.lock();
    let result = change(&mut state.views, shared.clock.now());
    for effect in state.views.take_effects() {
        match effect {
            ViewEffect::Start(id) => {
                let task = shared.runtime.spawn(stream::run(shared.clone(), id.clone()));
                state.streams.insert(id, AbortOnDropHandle::new(task));
            }
            ViewEffect::Stop(id) => drop(state.streams.remove(&id)),
            ViewEffect::Changed(topic) => drop(state.waiting.remove(&topic)),
        }
    }
    result
}

/// The view of a topic, if a token may read it at its age.
pub(super) fn find(shared: &Arc<Shared>, topic: &FeedTopic, token: &TokenId) -> Option<Found> {
    let found = step(shared, |views, now| views.find(now, wall_ms(), topic, token))?;
    found.age.is_none_or(|age| may_answer(shared, age)).then_some(found)
}

/// The answer of a view. It replaces the remembered one, which outlasts the view.
pub(super) fn answer(
    shared: &Shared,
    found: &Found,
    query: &Query,
    caller: &Caller,
) -> Option<Answer> {
    let Content { rows, index: TopicIndex { index, is_filtered }, at, .. } = found.content.clone();
    let answer =
        Answer { index, index_without_wait: index, at, body: rows.answer(query)?, is_filtered };
    query.unload();
    let (key, version) = (encode_query(query, caller), Some(found.version));
    let is_outdated = shared.answers().find(&key).is_some_and(|it| it.version != version);
    if is_outdated {
        let received_at = shared.clock.now();
        let contact =
            Contact { known_leader: false, last_contact_ms: found.age.map_or(0, whole_ms) };
        match encode_answer(&answer, usize::MAX).zip(shared.rights.last(caller, received_at)) {
            Some((rows, rights)) => {
                shared
                    .answers()
                    .put(key, RememberedAnswer { rows, contact, received_at, rights, version });
            }
            None => shared.answers().forget(&key),
        }
    }
    Some(answer)
}

pub(super) fn may_answer(shared: &Shared, age: Duration) -> bool {
    age <= shared.copies.views.config.age_max && shared.rights.outlast(age)
}

/// The last message of a server.
fn last_confirmation(shared: &Shared) -> Confirmation {
    let contact = shared.state().contact;
    let age = Duration::from_millis(contact.last_contact_ms);
    Confirmation { at: contact.at.unwrap_or_default(), age }
}

/// True for the answer about a service without instances.
pub(super) fn is_empty(body: &Body) -> bool {
    match body {
        Body::Catalog(CatalogBody::Instances(rows)) => rows.is_empty(),
        Body::Catalog(CatalogBody::InstanceStatuses(rows)) => rows.is_empty(),
        _ => false,
    }
}

pub(super) fn register_gauges(shared: &Arc<Shared>, registry: &Registry) {
    let shared = Arc::downgrade(shared);
    registry.compute(move |gauges| {
        let Some(shared) = shared.upgrade() else { return };
        let mut put = |name, count| {
            gauges.push(ComputedGauge { name, labels: Vec::new(), value: count_as_f64(count) });
        };
        put("client.views", step(&shared, |views, _| views.topics().count()));
        if shared.copies.views.config.is_keeper {
            put("keeper.services", super::keepers::held_count(&shared));
        }
    });
}

/// Forgets idle views, and keeps the file current.
pub(super) async fn maintain(shared: Arc<Shared>) {
    let (mut saved, mut saved_at) = (step(&shared, |views, _| views.revisions()), Duration::ZERO);
    loop {
        sleep(MAINTENANCE_INTERVAL).await;
        if shared.state().requests.is_connected() {
            step(&shared, Views::sweep);
        }
        shared.copies.views.lock().waiting.retain(|_, sender| sender.receiver_count() > 0);
        let (grants, rows) = step(&shared, |views, _| views.revisions());
        let interval = if rows == saved.1 { SAVE_AGES_INTERVAL } else { SAVE_ROWS_INTERVAL };
        if grants != saved.0 || saved_at + interval <= shared.clock.now() {
            (saved, saved_at) = ((grants, rows), shared.clock.now());
            save(&shared).await;
        }
    }
}
