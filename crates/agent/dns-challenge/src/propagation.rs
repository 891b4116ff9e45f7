//! Waits until the name servers of a zone return a TXT record. A CA tests a challenge only once,
//! and may ask any of them.
//!
//! A record counts as visible when at least one server returns it, and no server says that it is
//! missing. A server that does not answer is ignored, because the CA would turn to another one too.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_acme::TxtRecord;
use tribune_base::task::join_all;

use crate::error::DnsError;
use crate::exchange;
use crate::message::{RecordData, RecordType};
use crate::resolver::{NameServer, Resolver};

const POLL_PAUSE: Duration = Duration::from_secs(1);

/// What one name server says about the record.
enum ServerAnswer {
    Present,
    Missing,
    Unknown,
}

/// Waits for at most `time_max` until `record` is visible.
pub(crate) async fn wait(
    resolver: &Resolver,
    record: &TxtRecord,
    time_max: Duration,
) -> Result<(), DnsError> {
    let mut obstacle = DnsError::CheckUnfinished;
    let polling = async {
        let servers = loop {
            match resolver.name_servers(&record.name).await {
                Ok(servers) => break servers,
                Err(error) => obstacle = error,
            }
            sleep(POLL_PAUSE).await;
        };
        while let Err(error) = check_visible(&servers, record).await {
            obstacle = error;
            sleep(POLL_PAUSE).await;
        }
    };
    let outcome = timeout(time_max, polling).await;
    outcome.map_err(|_| DnsError::NotVisible {
        name: record.name.clone(),
        waited: time_max,
        obstacle: Box::new(obstacle),
    })
}

/// Asks all servers once, and fails with the reason if the record is not visible.
async fn check_visible(servers: &[NameServer], record: &TxtRecord) -> Result<(), DnsError> {
    let answers = join_all(servers.iter().map(|server| ask_for_value(server, record))).await;
    let mut outcome = Err(DnsError::NameServersSilent);
    for (server, answer) in servers.iter().zip(answers) {
        match answer {
            ServerAnswer::Present => outcome = Ok(()),
            ServerAnswer::Missing => return Err(DnsError::ValueMissing(server.name.clone())),
            ServerAnswer::Unknown => {}
        }
    }
    outcome
}

/// Asks a server at one address after another, since this machine may lack IPv4 or IPv6.
async fn ask_for_value(server: &NameServer, record: &TxtRecord) -> ServerAnswer {
    let expected = RecordData::Txt(record.value.clone().into_bytes());
    for &address in &server.addresses {
        let Ok(response) = exchange::ask(address, &record.name, RecordType::TXT).await else {
            continue;
        };
        if response
            .records_of(&record.name)
            .any(|data| *data == expected)
        {
            return ServerAnswer::Present;
        }
        if response.is_authoritative && response.is_conclusive() {
            return ServerAnswer::Missing;
        }
    }
    ServerAnswer::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mock_server::MockServer;

    #[tokio::test]
    async fn a_record_is_visible_if_every_server_that_answers_has_its_value() {
        let current = MockServer::start(&["c.a.test TXT other", "c.a.test TXT ours"]).await;
        let behind = MockServer::start(&["c.a.test TXT other"]).await;
        let refusing = MockServer::start(&[]).await;
        let record = TxtRecord {
            name: "c.a.test".to_owned(),
            value: "ours".to_owned(),
        };
        let server = |name: &str, mocks: &[&MockServer]| NameServer {
            name: name.to_owned(),
            addresses: mocks.iter().map(|mock| mock.address).collect(),
        };

        let servers = [
            server("a", &[&refusing, &current]),
            server("b", &[&refusing]),
        ];
        check_visible(&servers, &record).await.unwrap();
        let servers = [server("a", &[&current]), server("b", &[&behind])];
        let error = check_visible(&servers, &record).await.unwrap_err();
        assert!(
            matches!(&error, DnsError::ValueMissing(name) if name == "b"),
            "{error}"
        );
        let servers = [server("a", &[&refusing])];
        let error = check_visible(&servers, &record).await.unwrap_err();
        assert!(matches!(error, DnsError::NameServersSilent), "{error}");
    }

    #[tokio::test]
    async fn a_failed_lookup_has_its_own_remedy_instead_of_a_longer_timeout() {
        let server = MockServer::start(&["a.test SOA"]).await;
        let resolver = Resolver::new(&[server.address]).unwrap();
        for (name, expected) in [
            (
                "c.b.test",
                "no zone that contains c.b.test: check that the domain exists",
            ),
            (
                "c.a.test",
                "no name server of the zone a.test: check its NS records",
            ),
        ] {
            let record = TxtRecord {
                name: name.to_owned(),
                value: "ours".to_owned(),
            };
            let outcome = wait(&resolver, &record, POLL_PAUSE).await;
            let message = outcome.unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
            assert!(!message.contains("propagation_timeout"), "{message}");
        }
    }
}
