//! `kv_replication`: keeps the keys of some prefixes equal to those of other datacenters. Every
//! server follows the source, so that each knows the lag and a new leader goes on at once.
//!
//! Invariant: the keys here are read before those of the source, and a write needs them unchanged.
//! So no server can put an older value on top of a newer one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tribune_state::acl::AgentTokens;
use tribune_state::push::copies::{self, LostKeys, SourceKeys, difference};
use tribune_state::{Caller, Command, Index, Key, Outcome, Refusal, Source, query};

use super::{CopyReport, SourceError};
use crate::cluster::{Cluster, ClusterError, Read, Wait, Write, WriteNote};
use crate::entropy::random_u64;
use crate::federation::{ALL_WAIT_MAX, Federation};
use crate::server::Server;
use crate::server_call::{CallOutcome, ServerCall};
use crate::task::BoxFuture;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a round that had nothing to write.
const UNCHANGED_PAUSE: Duration = Duration::from_millis(20);
/// Without a change on either side, the keys are compared this often.
const QUIET_TIME_MAX: Duration = Duration::from_secs(60);
/// After this lag a follower writes too. It then learns what stops the leader.
const LEADER_LAG_MS_MAX: u64 = 3_000;

/// Why a round of copying has failed.
#[derive(Debug, thiserror::Error)]
enum KeyCopyError {
    #[error("acl.tokens.replication cannot read all keys of the prefix")]
    Filtered,
    #[error(
        "copying has stopped, because datacenter {0} copies these keys from this one. Set the \
         same source for the prefix in kv_replication on all servers"
    )]
    Circle(String),
    #[error(transparent)]
    Source(SourceError),
    #[error(transparent)]
    Lost(#[from] LostKeys),
    #[error("this datacenter cannot store the keys: {0}")]
    Here(ClusterError),
    #[error("this datacenter refuses the keys: {0}")]
    Refused(Refusal),
}

impl From<ClusterError> for KeyCopyError {
    fn from(error: ClusterError) -> KeyCopyError {
        KeyCopyError::Source(error.into())
    }
}

/// Copies each prefix from its datacenter, until this is dropped.
pub fn run<'a>(
    server: &'a Server,
    sources: &'a BTreeMap<String, String>,
    tokens: &'a watch::Receiver<AgentTokens>,
) -> BoxFuture<'a, Infallible> {
    Box::pin(async move {
        let others = sources.iter().filter(|(_, source)| **source != server.profile.datacenter);
        let copies = others.map(|(prefix, source)| async move {
            let report = CopyReport::new(&server.profile.calls.datacenters, prefix, source);
            let prefix = prefix.as_str().into();
            KeyCopy { server, prefix, source, tokens: tokens.clone(), report }.run().await
        });
        join_all(copies).await;
        std::future::pending().await
    })
}

struct KeyCopy<'a> {
    server: &'a Server,
    prefix: Key,
    source: &'a str,
    tokens: watch::Receiver<AgentTokens>,
    report: CopyReport<'a>,
}

impl KeyCopy<'_> {
    async fn run(mut self) {
        loop {
            let Err(error) = self.follow().await;
            if self.report.set_failed(&error) {
                tracing::warn!(
                    prefix = %self.prefix, source = self.source, %error,
                    "cannot copy keys from another datacenter: the server will retry"
                );
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow(&mut self) -> Result<Infallible, KeyCopyError> {
        let (here, prefix): (&dyn Cluster, _) = (self.server, self.prefix.clone());
        let list = || query::kv_list(prefix.clone());
        let own = |wait| Read { wait, source: Source::Agent, ..Read::stale(&Caller::Server) };
        let (mut last, mut knows_owner) = (None::<(Index, Vec<_>)>, false);
        loop {
            let federation =
                self.server.profile.calls.federation().ok_or(ClusterError::Stopping)?;
            let source = federation.cluster(self.source).await?;
            let token = self.tokens.borrow_and_update().replication.clone();
            let before = self.server.view();
            let held = here.read(list(), own(None)).await.map_err(KeyCopyError::Here)?;
            let changed = |max| {
                let index = held.shared().answer().index.max(Index(1));
                here.read(list(), own(Some(Wait { index, max })))
            };
            let current = last.as_ref().filter(|(_, rows)| difference(&held, rows).is_empty());
            let wait = current.map(|(index, _)| Wait { index: *index, max: QUIET_TIME_MAX });
            if wait.is_some() && self.report.set_current() {
                tracing::info!(%prefix, source = self.source, "the copied keys are current again");
            }
            let rows = tokio::select! {
                rows = source.read(list(), Read { wait, ..Read::of(&token) }) => rows?,
                result = changed(2 * QUIET_TIME_MAX), if wait.is_some() => {
                    result.map_err(KeyCopyError::Here)?;
                    continue;
                }
                Ok(()) = self.tokens.changed() => {
                    last = None;
                    continue;
                }
            };
            // This needs permission to read the whole prefix. A list leaves keys out silently.
            let origin = source.read(query::keys_origin(prefix.clone()), Read::of(&token)).await?;
            if rows.shared().answer().is_filtered {
                return Err(KeyCopyError::Filtered);
            }
            knows_owner = knows_owner || self.find_owner(&federation, &token).await?;
            let (began, origin) = (Instant::now(), &origin.of(&rows));
            let keys = SourceKeys { datacenter: self.source, prefix: &prefix, rows: &rows, origin };
            let (commands, took) = (copies::plan(&before, keys, random_u64())?, began.elapsed());
            last = Some((rows.shared().answer().index.max(Index(1)), rows.to_vec()));
            if commands.is_empty() {
                sleep(UNCHANGED_PAUSE).await;
                continue;
            }
            if self.report.set_behind() >= LEADER_LAG_MS_MAX || here.status().is_leader {
                self.store(commands).await?;
            } else {
                changed(RETRY_PAUSE).await.map_err(KeyCopyError::Here)?;
            }
            // A large prefix that changes all the time leaves this thread to others.
            sleep(4 * took).await;
        }
    }

    /// Follows the sources of the source, and fails if they lead back here. False if one is silent.
    /// Once is enough: whoever closes a circle later finds it then.
    async fn find_owner(
        &self,
        federation: &Arc<Federation>,
        token: &Caller,
    ) -> Result<bool, KeyCopyError> {
        let mut open = vec![(self.source.to_owned(), self.prefix.to_string())];
        let mut seen = open.clone();
        while let Some((name, prefix)) = open.pop() {
            let call = ServerCall::Report(prefix.clone());
            let ask = async { federation.cluster(&name).await?.call(call, token.clone()).await };
            let Ok(Ok(CallOutcome::Report(report))) = timeout(ALL_WAIT_MAX, ask).await else {
                return Ok(false);
            };
            for copy in report.key_copies() {
                if copy.source == federation.home() {
                    return Err(KeyCopyError::Circle(name));
                }
                // Of two prefixes that overlap, the longer one has the keys that they share.
                let next = (copy.source.clone(), copy.prefix.as_str().max(&prefix).to_owned());
                if !seen.contains(&next) {
                    seen.push(next.clone());
                    open.push(next);
                }
            }
        }
        Ok(true)
    }

    async fn store(&self, commands: Vec<Command>) -> Result<(), KeyCopyError> {
        let reason = format!("copied from datacenter {}", self.source);
        let note = Some(Box::new(WriteNote { address: None, reason }));
        for command in commands {
            let write = Write { note: note.clone(), ..Write::of_server() };
            let outcome = self.server.propose(command, write).await;
            match outcome.map_err(KeyCopyError::Here)? {
                Outcome::Refused(why) => return Err(KeyCopyError::Refused(why)),
                Outcome::Flag(false) => break,
                _ => {}
            }
        }
        Ok(())
    }
}
