//! Gets a service from its keepers, and filters it for a caller.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tribune_agent_core::views::keepers::holders;
use tribune_agent_core::views::{SealedRows, VIEW_BYTES_MAX};
use tribune_state::acl::RowFilter;
use tribune_state::cache::Cache;
use tribune_state::feed::{FeedTopic, Row, TopicRows};
use tribune_state::{Answer, Caller, LogIndex, Query, Rights, ServiceName};

use super::super::{Shared, views};
use super::pass::{self, Pass};
use crate::clock::wall_ms;
use crate::cluster::Contact;
use crate::rpc::{agent_message, frame};
use crate::shared::SharedAnswer;

/// The time for the answer of a keeper.
const ASK_TIME_MAX: Duration = Duration::from_secs(1);
/// Keepers are asked for a service again after this time.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// The memory for the lists from keepers: twice that of the largest one.
const LISTS_BYTES_MAX: usize = 32 << 20;
/// The memory of one besides its rows.
const LIST_FIXED_BYTES: usize = 1 << 10;

pub(super) type Lists = Cache<ServiceName, Arc<List>, LISTS_BYTES_MAX>;

/// One round of questions, which all reads of the service share.
pub(super) struct List {
    asked_at: Duration,
    /// From the round before. It stays unless this one brings a newer list.
    earlier: Option<SealedRows>,
    newest: OnceCell<Option<SealedRows>>,
}

/// The answer to a query of a service; none if no keeper has it, or the caller is unknown.
pub(in super::super) async fn answer(
    shared: &Arc<Shared>,
    query: &Query,
    caller: &Caller,
) -> Option<Arc<SharedAnswer>> {
    let FeedTopic::Service(service) = FeedTopic::of(query)? else { return None };
    let pass = shared.copies.keepers.pass.load_full().filter(|it| wall_ms() < it.note.until_ms)?;
    // An agent without access control knows no rights.
    let rights = shared.rights.last(caller, shared.clock.now());
    let rights = rights.filter(|rights| !pass.note.is_checked || *rights != Rights::All)?;
    let SealedRows { seal, rows, .. } = list(shared, &pass, &service).await?;
    let last_contact_ms = wall_ms().saturating_sub(seal.at_ms);
    if !views::may_answer(shared, Duration::from_millis(last_contact_ms)) {
        return None;
    }
    let (filter, mut rows) = (RowFilter::new(&rights), Vec::from(rows));
    rows.retain(|row: &Row| row.is_shown(&filter));
    let (index, body) = (seal.index, TopicRows::from(rows).answer(query)?);
    let is_filtered = filter.is_filtered();
    let answer = Answer { index, index_without_wait: index, at: LogIndex(0), body, is_filtered };
    let contact = Contact { known_leader: false, last_contact_ms };
    Some(Arc::new(SharedAnswer::of_server(answer, contact)))
}

async fn list(shared: &Shared, pass: &Pass, service: &ServiceName) -> Option<SealedRows> {
    let keepers = &shared.copies.keepers;
    let lists = || keepers.lists.lock().unwrap_or_else(PoisonError::into_inner);
    let bytes = |list: Option<&SealedRows>| {
        LIST_FIXED_BYTES + service.as_str().len() + list.map_or(0, |list| list.rows.bytes())
    };
    let list = {
        let (mut lists, now) = (lists(), shared.clock.now());
        match lists.find(service, |list| Some(list.clone())) {
            Some(list) if now < list.asked_at + ASK_INTERVAL => list,
            old => {
                let earlier = old.and_then(|old| old.newest.get().unwrap_or(&old.earlier).clone());
                let list = Arc::new(List { asked_at: now, earlier, newest: OnceCell::new() });
                lists.insert(service.clone(), list.clone(), bytes(list.earlier.as_ref()));
                list
            }
        }
    };
    let ask_all = async || {
        let living = Some(keepers.living.load_full()).filter(|living| !living.is_empty());
        let living = living.unwrap_or_else(|| keepers.remembered.load_full());
        let holders = holders(service, living.keys().map(String::as_str));
        let addresses = holders.into_iter().filter_map(|name| living.get(name));
        let answers = join_all(addresses.map(|address| ask(pass, *address, service))).await;
        let all = answers.into_iter().flatten().chain(list.earlier.clone());
        let newest = all.max_by_key(|it| (it.seal.index, it.seal.at_ms));
        lists().insert(service.clone(), list.clone(), bytes(newest.as_ref()));
        newest
    };
    list.newest.get_or_init(ask_all).await.clone()
}

async fn ask(pass: &Pass, keeper: SocketAddr, service: &ServiceName) -> Option<SealedRows> {
    let exchange = async {
        let mut stream = pass.dial(keeper).await?;
        frame::write_frame(&mut stream, &agent_message::encode(service)).await?;
        pass::read::<Option<SealedRows>>(&mut stream, VIEW_BYTES_MAX).await
    };
    let answer = timeout(ASK_TIME_MAX, exchange).await.map_err(io::Error::from).flatten();
    let failed = |error: &io::Error| tracing::debug!(%keeper, %error, "a keeper does not answer");
    let list = answer.inspect_err(failed).ok()??;
    let is_true = pass.servers.have_signed(&list.seal, &list.signature)
        && list.seal.covers(service, &Vec::from(list.rows.clone()));
    if !is_true {
        tracing::warn!(
            %keeper, %service,
            "a keeper sent instances that no server has signed: check that machine"
        );
    }
    is_true.then_some(list)
}
