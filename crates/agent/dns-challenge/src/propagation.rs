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
enum Sighting {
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
    let mut reason = "the DNS servers do not answer".to_owned();
    let polling = async {
        let servers = loop {
            match resolver.name_servers(&record.name).await {
                Ok(servers) => break servers,
                Err(error) => reason = error.to_string(),
            }
            sleep(POLL_PAUSE).await;
        };
        while let Some(obstacle) = find_obstacle(&servers, record).await {
            reason = obstacle;
            sleep(POLL_PAUSE).await;
        }
    };
    let outcome = timeout(time_max, polling).await;
    outcome.map_err(|_| DnsError::NotVisible {
        name: record.name.clone(),
        waited: time_max,
        reason,
    })
}

/// Asks all servers once. Returns why the record is not visible, or `None` if it is.
async fn find_obstacle(servers: &[NameServer], record: &TxtRecord) -> Option<String> {
    let sightings = join_all(servers.iter().map(|server| look(server, record))).await;
    let mut is_present = false;
    for (server, sighting) in servers.iter().zip(sightings) {
        match sighting {
            Sighting::Present => is_present = true,
            Sighting::Missing => {
                return Some(format!("the name server {} lacks the value", server.name));
            }
            Sighting::Unknown => {}
        }
    }
    let silence = "no name server of the zone answers; if a firewall blocks port 53, set \
                   check_propagation = false";
    (!is_present).then(|| silence.to_owned())
}

/// Asks a server at one address after another, since this machine may lack IPv4 or IPv6.
async fn look(server: &NameServer, record: &TxtRecord) -> Sighting {
    let expected = RecordData::Txt(record.value.clone().into_bytes());
    for &address in &server.addresses {
        let Ok(response) = exchange::ask(address, &record.name, RecordType::TXT).await else {
            continue;
        };
        if response
            .records_of(&record.name)
            .any(|data| *data == expected)
        {
            return Sighting::Present;
        }
        if response.is_authoritative && response.is_conclusive() {
            return Sighting::Missing;
        }
    }
    Sighting::Unknown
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
        assert_eq!(find_obstacle(&servers, &record).await, None);
        let servers = [server("a", &[&current]), server("b", &[&behind])];
        let obstacle = find_obstacle(&servers, &record).await.unwrap();
        assert_eq!(obstacle, "the name server b lacks the value");
        let servers = [server("a", &[&refusing])];
        let obstacle = find_obstacle(&servers, &record).await.unwrap();
        assert!(obstacle.starts_with("no name server"), "{obstacle}");
    }
}
