//! Counts the members of a gossip pool that reach a server, whether it is Consul's or Tribune's.
//!
//! The count comes from a keyring query: to list the gossip keys, a server asks every member by
//! gossip, and each replies by UDP to the server's gossip port. Only the number of replies matters
//! here, not the keys. Such a roll call needs no access to the members' HTTP APIs. If a member
//! fails or stays silent, the server returns an error, and the number is parsed from its text.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_api::operator::keys::PoolKeyring;
use tribune_client::{Client, Error};

use crate::consul;

/// We count the gossip members that can reach a server by having that server ask them all for their
/// keyrings. This is the maximum number of such queries if gossip is encrypted. One is not enough,
/// because a packet can get lost, and a member may not have heard of the server yet.
const ATTEMPTS_MAX: usize = 3;
/// The most keyring queries that are sent if gossip is not encrypted. Older versions of Tribune
/// then do not relay the query, so in a small pool each attempt misses a given member about one
/// time in three. Gossip picks its recipients at random, so more attempts reach more members.
const UNENCRYPTED_ATTEMPTS_MAX: usize = 8;
/// The timeout of one HTTP request to list the gossip keys. If a pool member does not reply, the
/// server delays its response by a time that grows with the size of the pool.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);
const PATH: &str = "/v1/operator/keyring?local-only=true";
/// In a keyring error of Consul or Tribune, this follows the name of a member without gossip keys.
const EMPTY_KEYRING: &str = ": Keyring is empty";
/// A keyring error of Consul or Tribune has a summary such as `2/4 nodes reported failure`.
const NODES_REPORTED: &str = " nodes reported ";
/// The last word of a keyring error's summary, as in `2/4 nodes reported failure`. It shows that
/// the summary counts failures, not successes.
const FAILURE: &str = "failure";

/// How many pool members replied to a keyring query, and in which way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    /// The number of pool members that answered the keyring query with a list of their gossip keys.
    WithKeys(usize),
    /// The number of pool members that answered the keyring query with an error, which still shows
    /// that they can reach the server. If gossip is not encrypted, all replies are errors, because
    /// there are no keys to list.
    ///
    /// A Tribune server without encryption does not ask the other members at all, so its count says
    /// nothing about them.
    Failures(usize),
}

impl Replies {
    pub fn count(self) -> usize {
        match self {
            Replies::WithKeys(count) | Replies::Failures(count) => count,
        }
    }

    fn attempts_max(self) -> usize {
        match self {
            Replies::WithKeys(_) => ATTEMPTS_MAX,
            // Members usually answer a keyring query with errors because gossip is not encrypted.
            // Such a reply still proves that the member reaches the server. But without encryption,
            // members that run older versions of Tribune do not pass the query on to other members.
            // So the query must be repeated more often to reach them all.
            Replies::Failures(_) => UNENCRYPTED_ATTEMPTS_MAX,
        }
    }
}

/// The result of asking all pool members once for their gossip keys.
#[derive(Debug)]
struct Answer {
    replies: Replies,
    /// The names of the pool members that answered the keyring query with an error. The server does
    /// not name the members that answered successfully.
    names: Vec<String>,
}

/// Combines the results of several keyring queries, each of which may have missed different pool
/// members.
#[derive(Default)]
struct Tally {
    /// The highest number of replies to any one keyring query, with keys or with errors. Either
    /// kind of reply proves contact, so at least this many members can reach the server.
    count_max: usize,
    /// The names of the members that have replied that their keyring is empty. Such a reply still
    /// proves that the member can reach the server, and the names let us count distinct members
    /// across several queries. The server names only members that reply with an error.
    names: BTreeSet<String>,
}

impl Tally {
    /// Adds the replies to one keyring query, and returns how many different members have replied
    /// so far.
    ///
    /// The result is a lower bound. The server's response only counts the successful replies,
    /// without names, so we cannot tell whether two attempts reached the same members.
    fn add(&mut self, answer: Answer) -> Replies {
        self.names.extend(answer.names);
        self.count_max = self.count_max.max(answer.replies.count());
        let count = self.count_max.max(self.names.len());
        // Return the total count in the same `Replies` variant as the latest query had, because the
        // caller decides by the variant how often to repeat the query.
        match answer.replies {
            Replies::WithKeys(_) => Replies::WithKeys(count),
            Replies::Failures(_) => Replies::Failures(count),
        }
    }
}

/// Repeatedly has `server` ask all pool members for their gossip keys, to count the members that
/// reply. Stops when `is_enough` accepts the count so far, or the attempts are used up.
pub(crate) async fn repeat_until(
    server: &Client,
    is_enough: impl Fn(Replies) -> bool,
) -> Result<Replies, Error> {
    let mut tally = Tally::default();
    let mut attempt = 1;
    loop {
        let replies = tally.add(ask(server).await?);
        if is_enough(replies) || attempt >= replies.attempts_max() {
            return Ok(replies);
        }
        attempt += 1;
    }
}

/// Has `server` ask every member of the gossip pool for its keys. We ignore the keys, and return
/// only the count of replies and any names that came with them. A reply shows that the member can
/// reach `server` by UDP.
async fn ask(server: &Client) -> Result<Answer, Error> {
    let body = server.get(PATH).timeout(ANSWER_TIME_MAX).await;
    match body.and_then(|body| consul::decode::<Vec<PoolKeyring>>(PATH, &body)) {
        Ok(pools) => {
            let lan = pools.iter().find(|pool| !pool.wan);
            let replies = Replies::WithKeys(lan.map_or(0, |pool| pool.num_nodes));
            Ok(Answer {
                replies,
                names: Vec::new(),
            })
        }
        Err(error) => answer_in(&error.to_string()).ok_or(error),
    }
}

/// Parses the error that a server returns from a keyring query when some pool members failed or did
/// not reply. Returns the replies that the message reports, or `None` for any other error.
fn answer_in(error: &str) -> Option<Answer> {
    let names = error.split("* ").filter_map(|item| {
        let (name, _) = item.split_once(EMPTY_KEYRING)?;
        Some(name.to_owned())
    });
    Some(Answer {
        replies: replies_in(error)?,
        names: names.collect(),
    })
}

/// Parses the summary in a keyring error, such as `11/12 nodes reported success`.
///
/// Source: answers of Consul 1.8.7.
fn replies_in(error: &str) -> Option<Replies> {
    let (before, after) = error.split_once(NODES_REPORTED)?;
    let fraction = before.rsplit(' ').next()?;
    let (replied, _members) = fraction.split_once('/')?;
    let count = replied.parse().ok()?;
    if after.starts_with(FAILURE) {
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
        let (asked, _stream) = tokio::join!(ask(&consul), answer);
        assert_eq!(asked.unwrap().replies, Replies::WithKeys(7));
    }

    #[test]
    fn a_member_counts_if_it_has_replied_to_any_roll_call() {
        let mut tally = Tally::default();
        for ([first, second], expected) in [(["a", "b"], 2), (["b", "a"], 2), (["a", "c"], 3)] {
            let error = format!(
                "3 errors occurred:\n\t* dc1 (LAN) error: 2/4 nodes reported failure\n\
                 \t* {first}: Keyring is empty (encryption not enabled)\n\
                 \t* {second}: Keyring is empty (encryption not enabled)\n"
            );
            assert_eq!(
                tally.add(answer_in(&error).unwrap()),
                Replies::Failures(expected)
            );
        }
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
