//! A cluster in memory whose servers answer as a test says.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tribune_cluster::relay::RelayedRequest;
use tribune_cluster::server_call::{CallOutcome, ServerCall};
use tribune_cluster::shared_answer::SharedAnswer;
use tribune_cluster::{
    Cluster, ClusterError, ClusterStatus, Consistency, Memory, Pending, Read, Signal,
    SignalOutcome, Status, Upkeep, Write,
};
use tribune_fixtures::MemoryCluster;
use tribune_state::{Caller, Command, Outcome, Permissions, Query};

type CallScript = Box<dyn Fn(&Caller) -> Result<CallOutcome, ClusterError> + Send + Sync>;

pub struct ScriptedCluster {
    pub inner: MemoryCluster,
    /// The outcome of every call to a server.
    pub on_call: CallScript,
    /// How long every call to a server takes. Set this only if the clock is paused.
    pub call_time: Duration,
    /// The outcome of every signal to the leader.
    pub on_signal: SignalOutcome,
    /// The signals so far.
    pub signals: Mutex<Vec<Signal>>,
    /// The requests that the leader holds for this agent. If there are none, `on_signal` applies.
    pub relayed: Mutex<Vec<RelayedRequest>>,
    /// How long ago the server last heard from the leader.
    pub last_contact_ms: u64,
    /// The commands so far, including those that the state has refused.
    pub proposed: Mutex<Vec<Command>>,
}

impl Default for ScriptedCluster {
    fn default() -> Self {
        ScriptedCluster {
            inner: MemoryCluster::new(),
            on_call: Box::new(|_| Err(ClusterError::UnknownRequest)),
            call_time: Duration::ZERO,
            on_signal: SignalOutcome::Done,
            signals: Mutex::default(),
            relayed: Mutex::default(),
            last_contact_ms: 0,
            proposed: Mutex::default(),
        }
    }
}

impl Cluster for ScriptedCluster {
    fn propose(
        &self,
        command: Command,
        write: Write,
    ) -> Pending<'_, Result<Outcome, ClusterError>> {
        self.proposed.lock().unwrap().push(command.clone());
        self.inner.propose(command, write)
    }

    fn ask(
        &self,
        query: Query,
        read: Read,
    ) -> Pending<'_, Result<Arc<SharedAnswer>, ClusterError>> {
        self.inner.ask(query, read)
    }

    fn memory(&self, caller: &Caller) -> Arc<dyn Memory> {
        self.inner.memory(caller)
    }

    fn signal(
        &self,
        signal: Signal,
        _: Caller,
    ) -> Pending<'_, Result<SignalOutcome, ClusterError>> {
        let relayed = self.relayed.lock().unwrap().clone();
        let outcome = if relayed.is_empty() {
            self.on_signal.clone()
        } else {
            SignalOutcome::Fetched(relayed)
        };
        self.signals.lock().unwrap().push(signal);
        Box::pin(async move { Ok(outcome) })
    }

    fn permissions(
        &self,
        _: Caller,
        _: Consistency,
    ) -> Pending<'_, Result<Permissions, ClusterError>> {
        Box::pin(async { Ok(Permissions::All) })
    }

    fn call(
        &self,
        _: ServerCall,
        caller: Caller,
    ) -> Pending<'_, Result<CallOutcome, ClusterError>> {
        Box::pin(async move {
            if !self.call_time.is_zero() {
                let _ = tokio::time::timeout(self.call_time, std::future::pending::<()>()).await;
            }
            (self.on_call)(&caller)
        })
    }
}

impl ClusterStatus for ScriptedCluster {
    fn status(&self) -> Status {
        Status {
            last_contact_ms: self.last_contact_ms,
            ..self.inner.status()
        }
    }
}

impl Upkeep for ScriptedCluster {}
