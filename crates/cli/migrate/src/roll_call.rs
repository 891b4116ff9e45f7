//! Counts the members of a gossip pool that reach a server, whether it is Consul's or Tribune's.
//!
//! To list the gossip keys, a server asks every member by gossip, and each replies by UDP to the
//! server's gossip port. That needs no access to the members' HTTP APIs.

use std::time::Duration;

use tribune_api::operator::keys::PoolKeyring;
use tribune_client::{Client, Error};

use crate::consul;

/// A packet can get lost, and an agent may not have heard of the server yet.
pub(crate) const ATTEMPTS_MAX: usize = 3;
/// If an agent is silent, the server answers only after a time that grows with the pool.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);
const PATH: &str = "/v1/operator/keyring?local-only=true";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    /// This many members have listed their keys.
    WithKeys(usize),
    /// This many have replied with a failure, as all do without encryption. A server of Tribune
    /// then asks nobody but itself.
    Failures(usize),
}

impl Replies {
    pub fn count(self) -> usize {
        let (Replies::WithKeys(count) | Replies::Failures(count)) = self;
        count
    }
}

pub(crate) async fn ask(server: &Client) -> Result<Replies, Error> {
    let body = server.get(PATH).timeout(ANSWER_TIME_MAX).await;
    match body.and_then(|body| consul::decode::<Vec<PoolKeyring>>(PATH, &body)) {
        Ok(pools) => {
            let lan = pools.iter().find(|pool| !pool.wan);
            Ok(Replies::WithKeys(lan.map_or(0, |pool| pool.num_nodes)))
        }
        Err(error) => replies_in(&error.to_string()).ok_or(error),
    }
}

/// Source: answers of Consul 1.8.7.
fn replies_in(error: &str) -> Option<Replies> {
    let (before, after) = error.split_once(" nodes reported ")?;
    let count = before.rsplit(' ').next()?.split_once('/')?.0.parse().ok()?;
    if after.starts_with("failure") {
        Some(Replies::Failures(count))
    } else {
        Some(Replies::WithKeys(count))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::testing::client;

    #[tokio::test]
    async fn a_roll_call_waits_for_a_large_pool() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let consul = client(listener.local_addr().unwrap());
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(20)).await;
            tokio::time::resume();
            tokio::task::yield_now().await;
            let answer = "HTTP/1.1 200 OK\r\nContent-Length: 16\r\n\r\n[{\"NumNodes\":7}]";
            stream.write_all(answer.as_bytes()).await.map(|()| stream)
        };
        assert_eq!(tokio::join!(ask(&consul), answer).0.unwrap(), Replies::WithKeys(7));
    }

    #[test]
    fn an_error_of_the_keyring_counts_the_replies() {
        for (error, replies) in [
            (
                "1 error occurred:\n\t* dc1 (LAN) error: 11/12 nodes reported success\n",
                Some(Replies::WithKeys(11)),
            ),
            (
                "\t* dc1 (LAN) error: 2/2 nodes reported failure\n\t* s: Keyring is empty",
                Some(Replies::Failures(2)),
            ),
            ("Permission denied", None),
        ] {
            assert_eq!(replies_in(error), replies, "{error}");
        }
    }
}
