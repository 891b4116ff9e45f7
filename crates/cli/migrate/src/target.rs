//! The requests that a migration from Consul sends to Tribune's cluster: reading and changing its
//! mode, and saving and restoring snapshots. The module `consul` only supplies HTTP helpers here,
//! which work with both products.
//!
//! The cluster's *mode* says whether it accepts writes, and whether Consul's agents can see its
//! servers. `serves_consul_agents` is a server's setting, which allows it to handle those agents.
//! The server is *offered* while the agents actually treat it as one of their servers.

use std::io::Cursor;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::sleep;
use tribune_api::operator::RaftConfiguration;
use tribune_api::operator::backup::RestoreReport;
use tribune_api::operator::mode::{Mode, ModeChange, ModeReport, ModeServer, PATH};
use tribune_cli_base::{Console, Failure, Flag, Parsed, failed};
use tribune_client::{Client, Error, raw};
use tribune_ordering::CollectOrdered as _;

use crate::servers::Servers;
use crate::{consul, listed};

pub(crate) const FLAG: Flag = Flag::text(
    "tribune-addr",
    "Address of one of Tribune's servers, in the same form as -http-addr. The same token is used \
     for both.",
);

/// The pause before a request is repeated. A leader election lasts several such pauses.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait, once Tribune accepts writes, until one of its servers advertises itself by
/// gossip as a server for Consul's agents. A longer delay means that something is wrong, so waiting
/// more would not help.
const OFFER_TIME_MAX: Duration = Duration::from_secs(10);

/// A client for one of Tribune's servers.
pub(crate) struct Tribune {
    pub client: Client,
    /// How long a failed request is retried, to outlast an election or a restart. Every request
    /// that this type sends is safe to repeat.
    retry_time_max: Duration,
    /// How long to wait until one of Tribune's servers advertises itself by gossip as a server for
    /// Consul's agents.
    offer_time_max: Duration,
}

impl Tribune {
    pub fn new(client: Client) -> Tribune {
        Tribune {
            client,
            retry_time_max: Duration::ZERO,
            offer_time_max: OFFER_TIME_MAX,
        }
    }

    /// Enables retries. The steps of a migration need them, because giving up after a brief failure
    /// would leave the datacenter without servers.
    pub fn with_retries(self, retry_time_max: Duration) -> Tribune {
        Tribune {
            retry_time_max,
            ..self
        }
    }

    pub fn open(console: &mut Console, flags: &Parsed) -> Result<Tribune, Failure> {
        if flags.given("tribune-addr").is_none() {
            let text = "-tribune-addr is missing: name one of Tribune's servers";
            return Err(Failure::with_usage(text));
        }
        // The migration waits for Consul's client agents to be able to use a Tribune server, and
        // `-timeout` can shorten that wait. The flag's longer default, for steps that the operator
        // performs by hand, does not apply here.
        let is_manual = false;
        let offer_time_max = crate::timeout(flags, is_manual)?.min(OFFER_TIME_MAX);
        let client = console.client_at(flags, "tribune-addr")?;
        Ok(Tribune {
            offer_time_max,
            ..Tribune::new(client)
        })
    }

    /// Reads Tribune's mode, and the servers in its gossip pool.
    pub async fn report(&self) -> Result<ModeReport, Failure> {
        let address = consul::address(&self.client);
        let report = self.retry(is_transient, async || consul::get(&self.client, PATH).await);
        let error = match report.await {
            Ok(report) => return Ok(report),
            Err(error) => error,
        };
        Err(Failure::text(match error.status() {
            Some(404) => {
                format!("{address} is not a Tribune agent that can migrate: check -tribune-addr")
            }
            Some(403) if self.lacks_leader().await => format!(
                "Tribune at {address} has no leader, so it cannot check your token. Start all of \
                 its servers"
            ),
            Some(403) => format!(
                "Tribune at {address} refuses your token: {error}. Use a management token. Until \
                 the move, the new servers know only the one with which `migrate plan` was run"
            ),
            _ => format!("Cannot read the mode of Tribune at {address}: {error}"),
        }))
    }

    /// True if the server says that it knows no leader. This request needs no token, which matters
    /// because a new cluster has no tokens until its first election.
    async fn lacks_leader(&self) -> bool {
        let leader = consul::get::<String>(&self.client, "/v1/status/leader").await;
        leader.is_ok_and(|address| address.is_empty())
    }

    /// Polls Tribune's mode until `can_believe` accepts a report.
    ///
    /// A server without a leader may report an outdated mode. `can_believe` should accept every
    /// report from a server that has a leader, because the error after a timeout blames a missing
    /// leader.
    pub async fn believable_report(
        &self,
        can_believe: impl Fn(&ModeReport) -> bool,
    ) -> Result<ModeReport, Failure> {
        let began = Instant::now();
        loop {
            let report = self.report().await?;
            if can_believe(&report) {
                return Ok(report);
            }
            if began.elapsed() >= self.retry_time_max {
                return Err(Failure::text(format!(
                    "Tribune's server at {} knows no leader, so its mode may be out of date. Keep \
                     Consul's servers running. Start all of Tribune's, or name another one with \
                     -tribune-addr",
                    consul::address(&self.client)
                )));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Sets the mode of Tribune's cluster.
    ///
    /// `stopped` names the Consul servers that are known to be stopped. Tribune tells all agents by
    /// gossip that these servers are down, so that the agents stop calling them.
    pub async fn set(&self, mode: Mode, stopped: Vec<String>) -> Result<ModeReport, Failure> {
        let error_context = "Cannot change the mode of Tribune";
        let body =
            serde_json::to_vec(&ModeChange { mode, stopped }).map_err(failed(error_context))?;
        let answer = self
            .retry(is_transient, async || {
                self.client.put(PATH, body.clone()).await
            })
            .await;
        answer
            .and_then(|body| consul::decode(PATH, &body))
            .map_err(failed(error_context))
    }

    /// Waits until at least one Tribune server presents itself to Consul's client agents as a
    /// server that they can send requests to. Returns at once if there are no such agents, and
    /// fails after `offer_time_max`.
    pub async fn await_offer(&self) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let report = self.report_of_own_cluster().await?;
            if !has_unserved_agents(&report) {
                return Ok(());
            }
            if began.elapsed() > self.offer_time_max {
                return Err(Failure::text(
                    "Tribune has the data, but none of its servers offers itself to Consul's \
                     agents, so their requests fail. `tribune status` says why",
                ));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Fails if the gossip pool has servers of another Tribune cluster with `serve_consul_agents`
    /// enabled, because Consul's agents might use that cluster instead of this one. Servers that
    /// gossip lists as failed count too, until they are removed from the pool.
    pub async fn refuse_other_clusters(&self) -> Result<(), Failure> {
        let mut report = self.report().await?;
        let mut others = self.take_foreign_servers(&mut report).await?;
        others.retain(|server| server.serves_consul_agents);
        if others.is_empty() {
            return Ok(());
        }
        Err(Failure::text(format!(
            "These servers in the gossip pool have serve_consul_agents, but are not part of the \
             cluster at {}: {}. Check that this is the cluster that you mean. If so, stop \
             them, and remove them with `tribune force-leave`",
            consul::address(&self.client),
            listed(others.iter().map(|server| &server.name))
        )))
    }

    /// Removes from `report` the servers that are not in this cluster's Raft configuration, and
    /// returns them. A report lists all Tribune servers in the pool, whatever their cluster.
    ///
    /// A caller that needs only this cluster's servers can ignore the result.
    pub async fn take_foreign_servers(
        &self,
        report: &mut ModeReport,
    ) -> Result<Vec<ModeServer>, Failure> {
        const RAFT_PATH: &str = "/v1/operator/raft/configuration?stale";
        let response = self
            .retry(is_transient, async || {
                consul::get(&self.client, RAFT_PATH).await
            })
            .await;
        let raft: RaftConfiguration = response.map_err(failed("Cannot list Tribune's servers"))?;
        let is_foreign = |server: &mut ModeServer| {
            !raft
                .servers
                .iter()
                .any(|peer| peer.node.eq_ignore_ascii_case(&server.name))
        };
        Ok(report.servers.extract_if(.., is_foreign).collect())
    }

    /// Reads Tribune's mode like `report`, but leaves out the servers of other clusters.
    async fn report_of_own_cluster(&self) -> Result<ModeReport, Failure> {
        let mut report = self.report().await?;
        self.take_foreign_servers(&mut report).await?;
        Ok(report)
    }

    /// The servers of this cluster that are alive in the pool.
    pub async fn living_servers(&self) -> Result<Servers, Failure> {
        let report = self.report_of_own_cluster().await?;
        let alive = report.servers.into_iter().filter(|server| server.alive);
        Ok(alive
            .filter_map(|server| Some((server.name, server.address.parse().ok()?)))
            .collect_map())
    }

    /// Makes a dry run of restoring `archive`, and returns the report of what a restore would do.
    pub async fn try_restore(&self, archive: Bytes) -> Result<RestoreReport, Failure> {
        let report = raw::restore(
            &self.client,
            "/v1/dry-run/snapshot",
            &[],
            Cursor::new(archive),
        );
        report
            .await
            .map_err(failed("Tribune cannot restore Consul's snapshot"))
    }

    /// Restores Consul's snapshot `archive` into Tribune. The cluster must be in a mode in which it
    /// refuses all other writes.
    ///
    /// `last_index` is the last index of Consul's Raft log. Tribune continues with higher indexes,
    /// so that clients never see an index go backwards.
    pub async fn restore(&self, archive: Bytes, last_index: u64) -> Result<(), Failure> {
        let index = last_index.to_string();
        let params = [
            // Have the server reject the restore unless the cluster is in standby, where it refuses
            // other writes. Otherwise the restore could overwrite clients' writes.
            ("standby", "true"),
            ("above", index.as_str()),
            // Skip the backup of Tribune's current data that a restore normally makes first.
            ("save", "false"),
        ];
        let report = self.retry(is_transient, async || {
            raw::restore(
                &self.client,
                "/v1/snapshot",
                &params,
                Cursor::new(archive.clone()),
            )
            .await
        });
        report
            .await
            .map(drop)
            .map_err(failed("Cannot restore into Tribune"))
    }

    /// Downloads a snapshot from the leader, so that it contains every acknowledged write.
    pub async fn snapshot(&self) -> Result<Bytes, Failure> {
        let no_params = [];
        let after_any_error = |_: &Failure| true;
        self.retry(after_any_error, async || {
            consul::download_snapshot(&self.client, &no_params).await
        })
        .await
    }

    /// Counts the items of the list that Tribune returns at `path`.
    ///
    /// This uses a stale read, because it must also work in `Mode::Withdrawn`. In that mode,
    /// Consul's servers may be in charge and have newer data, so Tribune refuses every read that
    /// promises current data.
    pub async fn count(&self, path: &str) -> Result<usize, Failure> {
        let is_stale = true;
        let count = self.retry(is_transient, async || {
            consul::count(&self.client, path, is_stale).await
        });
        count
            .await
            .map_err(failed(format!("Cannot read {path} from Tribune")))
    }

    /// Repeats `call` while it fails with an error that `should_retry` accepts, for at most
    /// `retry_time_max`.
    async fn retry<T, E>(
        &self,
        should_retry: impl Fn(&E) -> bool,
        call: impl AsyncFn() -> Result<T, E>,
    ) -> Result<T, E> {
        let began = Instant::now();
        loop {
            match call().await {
                Err(error) if should_retry(&error) && began.elapsed() < self.retry_time_max => {
                    sleep(RETRY_INTERVAL).await;
                }
                answer => return answer,
            }
        }
    }
}

/// Returns true if Consul's agents treat at least one living Tribune server as one of their
/// servers, and so can send it requests.
pub(crate) fn is_offered(report: &ModeReport) -> bool {
    report
        .servers
        .iter()
        .any(|server| server.alive && server.offered)
}

fn has_unserved_agents(report: &ModeReport) -> bool {
    report.consul_clients > 0 && !is_offered(report)
}

/// Whether a retry may succeed: the request got no status, was rate limited, or got a 5xx status.
fn is_transient(error: &Error) -> bool {
    error
        .status()
        .is_none_or(|status| status == 429 || status >= 500)
}

/// Fails unless Tribune's servers would accept Consul's agents.
pub(crate) fn check_ready(report: &ModeReport) -> Result<(), Failure> {
    let alive = report.servers.iter().filter(|server| server.alive);
    let not_ready: Vec<_> = alive
        .filter(|server| !server.serves_consul_agents)
        .collect();
    if not_ready.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "Set serve_consul_agents = true on these servers of Tribune, and restart them: {}",
        listed(not_ready.iter().map(|server| &server.name))
    )))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use tribune_cli_base::console::runtime;
    use tribune_client::Config;

    use super::*;
    use crate::testing::{agent, client};

    /// Whether the mode can be read from a server that answers with these statuses in turn.
    fn can_report(statuses: &'static [u16]) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let config = Config::new(listener.local_addr().unwrap().to_string());
        std::thread::spawn(move || {
            for status in statuses {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream)
                    .lines()
                    .find(|line| line.as_ref().unwrap().is_empty());
                let head = "Connection: close\r\nContent-Length: 2";
                write!(stream, "HTTP/1.1 {status} -\r\n{head}\r\n\r\n{{}}").unwrap();
            }
        });
        let tribune = Tribune::new(Client::new(config).unwrap());
        runtime()
            .unwrap()
            .block_on(tribune.with_retries(Duration::from_secs(30)).report())
            .is_ok()
    }

    #[test]
    fn a_call_outlasts_an_election_but_not_a_refusal() {
        assert!(can_report(&[500, 500, 200]));
        assert!(!can_report(&[409, 200]));
    }

    #[tokio::test]
    async fn a_refused_token_is_blamed_only_if_the_cluster_has_a_leader() {
        for (leader, expected) in [("", "has no leader"), ("10.0.0.1:8300", "`migrate plan`")] {
            let answers = serde_json::json!({ PATH: 403, "/v1/status/leader": leader });
            let tribune = Tribune::new(client(agent(answers)));
            let text = tribune.report().await.unwrap_err().text.unwrap();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[tokio::test]
    async fn a_restore_that_is_refused_for_good_is_not_repeated() {
        let tribune = Tribune::new(client(agent(serde_json::json!({ "/v1/snapshot": 422 }))))
            .with_retries(Duration::from_secs(3600));
        let restore = tribune.restore(Bytes::new(), 1);
        let ended = tokio::time::timeout(Duration::from_secs(30), restore).await;
        assert!(ended.unwrap().is_err());
    }

    #[test]
    fn consul_agents_are_served_only_if_a_living_server_offers_itself() {
        let server = |alive, offered| ModeServer {
            alive,
            offered,
            ..ModeServer::default()
        };
        for (consul_clients, servers, expected) in [
            (1, vec![server(true, false), server(true, true)], false),
            (1, vec![server(true, false)], true),
            (1, vec![server(true, false), server(false, true)], true),
            (0, vec![server(true, false)], false),
        ] {
            let report = ModeReport {
                consul_clients,
                servers,
                ..ModeReport::default()
            };
            assert_eq!(has_unserved_agents(&report), expected, "{report:?}");
        }
    }
}
