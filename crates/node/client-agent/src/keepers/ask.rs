//! Gets a service from its keepers, and checks its signature.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tribune_agent_core::copies::KeeperAccess;
use tribune_agent_core::views::keepers::holders;
use tribune_agent_core::views::{SealedRows, VIEW_BYTES_MAX};
use tribune_base::task::join_all;
use tribune_rpc::{agent_message, frame};
use tribune_state::ServiceName;
use tribune_state::cache::Cache;

use super::credentials;
use super::credentials::Pass;

/// The time for the answer of a keeper.
const ASK_TIME_MAX: Duration = Duration::from_secs(1);
/// Keepers are asked for a service again after this time.
const ASK_INTERVAL: Duration = Duration::from_secs(5);

/// The memory for the lists from keepers: twice that of the largest one.
const LISTS_BYTES_MAX: usize = 32 << 20;
/// The memory of one besides its rows.
const LIST_FIXED_BYTES: usize = 1 << 10;

type Lists = Cache<ServiceName, Arc<List>, LISTS_BYTES_MAX>;

/// One round of questions, which all reads of the service share.
struct List {
    asked_at: Duration,
    /// From the round before. It stays unless this one brings a newer list.
    earlier: Option<SealedRows>,
    newest: OnceCell<Option<SealedRows>>,
}

/// The keepers of the pool, as this agent knows them.
#[derive(Default)]
pub struct Keepers {
    /// By their names.
    pub(super) living: ArcSwap<BTreeMap<String, SocketAddr>>,
    /// The last ones while there was a server. An agent that has left the pool knows no others.
    pub(super) remembered: ArcSwap<BTreeMap<String, SocketAddr>>,
    pub(super) pass: ArcSwapOption<Pass>,
    lists: Mutex<Lists>,
}

impl Keepers {
    pub fn access(&self) -> Option<KeeperAccess> {
        let note = &self.pass.load_full()?.note;
        Some(KeeperAccess {
            until_ms: note.until_ms,
            is_checked: note.is_checked,
        })
    }

    /// The newest list of a service's instances that a server has signed.
    pub async fn list(&self, now: Duration, service: &ServiceName) -> Option<SealedRows> {
        let pass = &self.pass.load_full()?;
        let lists = || self.lists.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = |list: Option<&SealedRows>| {
            LIST_FIXED_BYTES + service.as_str().len() + list.map_or(0, |list| list.rows.bytes())
        };
        let list = {
            let mut lists = lists();
            match lists.find(service, |list| Some(list.clone())) {
                Some(list) if now < list.asked_at + ASK_INTERVAL => list,
                old => {
                    let earlier =
                        old.and_then(|old| old.newest.get().unwrap_or(&old.earlier).clone());
                    let list = Arc::new(List {
                        asked_at: now,
                        earlier,
                        newest: OnceCell::new(),
                    });
                    lists.insert(service.clone(), list.clone(), bytes(list.earlier.as_ref()));
                    list
                }
            }
        };
        let ask_all = async || {
            let living = Some(self.living.load_full()).filter(|living| !living.is_empty());
            let living = living.unwrap_or_else(|| self.remembered.load_full());
            let holders = holders(service, living.keys().map(String::as_str));
            let addresses = holders.into_iter().filter_map(|name| living.get(name));
            let answers = join_all(addresses.map(|address| ask(pass, *address, service))).await;
            let all = answers.into_iter().flatten().chain(list.earlier.clone());
            let newest = all.max_by_key(SealedRows::recency);
            lists().insert(service.clone(), list.clone(), bytes(newest.as_ref()));
            newest
        };
        list.newest.get_or_init(ask_all).await.clone()
    }
}

async fn ask(pass: &Pass, keeper: SocketAddr, service: &ServiceName) -> Option<SealedRows> {
    let exchange = async {
        let mut stream = pass.dial(keeper).await?;
        frame::write_frame(&mut stream, &agent_message::encode(service)).await?;
        credentials::read::<Option<SealedRows>>(&mut stream, VIEW_BYTES_MAX).await
    };
    let answer = timeout(ASK_TIME_MAX, exchange)
        .await
        .map_err(io::Error::from)
        .flatten();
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
