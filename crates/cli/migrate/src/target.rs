//! Tribune's cluster, as the commands use it: its mode, and restores into it.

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
    "Address of one of Tribune's servers, in the form of -http-addr. It gets the same token.",
);

/// An election takes a few of these.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Servers that serve offer themselves within this time, if they ever do.
const OFFER_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Tribune {
    pub client: Client,
    /// How long a call is repeated during an election or a restart. Every call can be repeated.
    retry_time_max: Duration,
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

    /// For the steps of a move: giving up would leave the datacenter without servers.
    pub fn with_retries(self, retry_time_max: Duration) -> Tribune {
        Tribune {
            retry_time_max,
            ..self
        }
    }

    pub fn open(console: &mut Console, flags: &Parsed) -> Result<Tribune, Failure> {
        let address = flags.given("tribune-addr").ok_or_else(|| {
            Failure::with_usage("-tribune-addr is missing: name one of Tribune's servers")
        })?;
        let offer_time_max = crate::timeout(flags, false)?.min(OFFER_TIME_MAX);
        let client = console.client(&flags.with("http-addr", address))?;
        Ok(Tribune {
            offer_time_max,
            ..Tribune::new(client)
        })
    }

    pub async fn report(&self) -> Result<ModeReport, Failure> {
        let address = consul::address(&self.client);
        let report = self.retry(may_pass, async || consul::get(&self.client, PATH).await);
        report.await.map_err(|error| match error.status() {
            Some(404) => Failure::text(format!(
                "{address} is not a Tribune agent that can migrate: check -tribune-addr"
            )),
            _ => Failure::text(format!(
                "Cannot read the mode of Tribune at {address}: {error}"
            )),
        })
    }

    /// Waits for a report that `can_believe` accepts, as it must if the server has a leader.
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

    /// `stopped` has the names of Consul's servers that are known to be stopped.
    pub async fn set(&self, mode: Mode, stopped: Vec<String>) -> Result<ModeReport, Failure> {
        let cannot = "Cannot change the mode of Tribune";
        let body = serde_json::to_vec(&ModeChange { mode, stopped }).map_err(failed(cannot))?;
        let answer = self
            .retry(may_pass, async || self.client.put(PATH, body.clone()).await)
            .await;
        answer
            .and_then(|body| consul::decode(PATH, &body))
            .map_err(failed(cannot))
    }

    /// Fails if the cluster serves, but Consul's client agents cannot see any of its servers.
    pub async fn await_offer(&self) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let mut report = self.report().await?;
            self.take_foreign_servers(&mut report).await?;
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

    /// Fails if another Tribune cluster could get Consul's agents instead of this one. A server
    /// that has only failed keeps its cluster's claim to them.
    pub async fn refuse_other_clusters(&self) -> Result<(), Failure> {
        let mut others = self.take_foreign_servers(&mut self.report().await?).await?;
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

    /// A report also lists the servers of other clusters in the pool. This removes those outside
    /// the Raft of this cluster, and returns them.
    pub async fn take_foreign_servers(
        &self,
        report: &mut ModeReport,
    ) -> Result<Vec<ModeServer>, Failure> {
        const PATH: &str = "/v1/operator/raft/configuration?stale";
        let raft = self
            .retry(may_pass, async || consul::get(&self.client, PATH).await)
            .await;
        let raft: RaftConfiguration = raft.map_err(failed("Cannot list Tribune's servers"))?;
        let is_foreign = |server: &mut ModeServer| {
            !raft
                .servers
                .iter()
                .any(|own| own.node.eq_ignore_ascii_case(&server.name))
        };
        Ok(report.servers.extract_if(.., is_foreign).collect())
    }

    /// The servers of this cluster that are alive in the pool.
    pub async fn living_servers(&self) -> Result<Servers, Failure> {
        let mut report = self.report().await?;
        self.take_foreign_servers(&mut report).await?;
        let alive = report.servers.into_iter().filter(|server| server.alive);
        Ok(alive
            .filter_map(|server| Some((server.name, server.address.parse().ok()?)))
            .collect_map())
    }

    /// What a restore would do.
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

    /// Restores only while the cluster is in standby. Later indexes are above `last_index`.
    /// A permanent refusal has a status below 500, and is not repeated.
    pub async fn restore(&self, archive: Bytes, last_index: u64) -> Result<(), Failure> {
        let index = last_index.to_string();
        let params = [
            ("standby", "true"),
            ("above", index.as_str()),
            ("save", "false"),
        ];
        let report = self.retry(may_pass, async || {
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

    /// The leader's, with every acknowledged write.
    pub async fn snapshot(&self) -> Result<Bytes, Failure> {
        self.retry(
            |_| true,
            async || consul::snapshot(&self.client, false).await,
        )
        .await
    }

    /// The length of a list. A withdrawn cluster answers only stale reads.
    pub async fn count(&self, path: &str) -> Result<usize, Failure> {
        let count = self.retry(may_pass, async || {
            consul::count(&self.client, path, true).await
        });
        count
            .await
            .map_err(failed(format!("Cannot read {path} from Tribune")))
    }

    async fn retry<T, E>(
        &self,
        may_pass: impl Fn(&E) -> bool,
        call: impl AsyncFn() -> Result<T, E>,
    ) -> Result<T, E> {
        let began = Instant::now();
        loop {
            match call().await {
                Err(error) if may_pass(&error) && began.elapsed() < self.retry_time_max => {
                    sleep(RETRY_INTERVAL).await;
                }
                answer => return answer,
            }
        }
    }
}

pub(crate) fn is_offered(report: &ModeReport) -> bool {
    report
        .servers
        .iter()
        .any(|server| server.alive && server.offered)
}

fn has_unserved_agents(report: &ModeReport) -> bool {
    report.consul_clients > 0 && !is_offered(report)
}

fn may_pass(error: &Error) -> bool {
    error
        .status()
        .is_none_or(|status| status == 429 || status >= 500)
}

/// Fails unless Tribune's servers would accept Consul's agents.
pub(crate) fn check_ready(report: &ModeReport) -> Result<(), Failure> {
    let alive = report.servers.iter().filter(|server| server.alive);
    let closed: Vec<_> = alive
        .filter(|server| !server.serves_consul_agents)
        .collect();
    if closed.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "Set serve_consul_agents = true on these servers of Tribune, and restart them: {}",
        listed(closed.iter().map(|server| &server.name))
    )))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use tribune_cli_base::console::runtime;
    use tribune_client::Config;

    use super::*;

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
