//! Asks the leader a question for the diagnosis, without waiting long for the answer.

use std::time::Duration;

use tokio::time::timeout;
use tribune_cluster::{ClusterError, Signal, SignalOutcome};
use tribune_diagnosis::report::UncheckedReason;
use tribune_state::Caller;

use crate::Server;

/// How long a diagnosis of the cluster waits for the leader's answer. With the default Raft timing,
/// the followers normally replace a leader that stays silent for this long.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Asks the leader for data that only it holds. The error says why there is no answer.
pub(super) async fn ask(server: &Server, signal: Signal) -> Result<SignalOutcome, UncheckedReason> {
    // Unlike `Server::signal`, `signal_here` does not count the request in the metrics. Those
    // should count only the requests of clients.
    let outcome = Box::pin(server.signal_here(signal, Caller::Server));
    match timeout(LEADER_WAIT_MAX, outcome).await {
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(ClusterError::UnknownRequest)) => Err(UncheckedReason::OldServers),
        Ok(Err(_)) | Err(_) => Err(UncheckedReason::LeaderSilent),
    }
}
