//! Protects a lock whose key `.lock` is deleted while it is held.
//!
//! A deleted key has no lock-delay, so a waiting contender gets the lock before the holder has
//! stopped its program. The contender therefore follows the key while it waits. If the key was
//! deleted, it starts its own program only after the sessions of the former holders have ended.
//! A read shows only the latest state, so a release just before the deletion may go unseen. The
//! contender then waits needlessly, because it cannot tell that holder from one that still runs.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_api::kv::KvPair;
use tribune_client::Error;
use tribune_sorted::SortedMap;

use super::LockRequest;
use super::semaphore::{self, CHANGE_WAIT, READ_AT_ONCE, REQUEST_TIME_MAX, RETRY_PAUSE};

/// If a lock's key is deleted while the lock is held, the next holder waits for the previous
/// holder's session to end, but at most this long. The limit is needed because an application may
/// keep its session for other purposes.
///
/// The previous holder normally sees the deletion, and stops its work at once. If it cannot reach
/// the servers, it cannot renew its session either. It then gives up the lock on its own, within
/// one lock-delay of its last renewal. So this value equals the default lock-delay.
const EVICTION_WAIT_MAX: Duration = Duration::from_secs(15);

/// How often a new holder of the lock checks whether the previous holder's session has ended. It
/// waits for that if the lock's key seems to have been deleted while the lock was held.
///
/// A normal release, followed by the usual deletion of the key, can look the same to a waiting
/// process. The interval is short so that those ordinary handovers stay fast.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the key `.lock`, as one read has returned it.
struct Sighting {
    create_index: u64,
    /// The sessions that hold the lock, or a slot of the semaphore.
    holders: Vec<String>,
}

impl Sighting {
    fn of(pair: &KvPair) -> Sighting {
        let mut holders = semaphore::holders_in(pair);
        if !pair.session.is_empty() {
            holders.push(pair.session.clone());
        }
        Sighting {
            create_index: pair.create_index,
            holders,
        }
    }
}

/// Tracks the sessions that held the lock or a semaphore slot when the key `.lock` was deleted. The
/// programs that they protect may still be running.
#[derive(Default)]
pub(super) struct EvictedHolders {
    /// Who held the lock when we last read its key `.lock`. If the next read shows that the key was
    /// deleted, these are the sessions that have lost the lock. `None` if the key was missing, or
    /// has not been read yet.
    last_sighting: Option<Sighting>,
    /// The sessions that have lost the lock. Each maps to the time by which we assume that its
    /// owner has stopped the program that ran under the lock.
    deadlines: SortedMap<String, Instant>,
}

impl EvictedHolders {
    /// Watches the lock's key until this future is dropped. If someone deletes the key, its holder
    /// loses the lock, but may still be running its program. This method records that holder, so
    /// that `stopped` can wait for it.
    ///
    /// Errors are ignored here. The caller tries to acquire the lock concurrently, and those
    /// requests report any errors.
    pub async fn follow(&mut self, request: &LockRequest) -> Infallible {
        let mut index = READ_AT_ONCE;
        loop {
            // If the read fails, we do not know the key's current state. Reset the index, so that
            // the next read fetches that state instead of waiting for a change.
            index = self.read(request, index).await.unwrap_or(READ_AT_ONCE);
            let key_exists = self.last_sighting.is_some();
            let can_block = index != READ_AT_ONCE && key_exists;
            if !can_block {
                // The lock's key does not exist, or reading it has failed. The next read of the key
                // might then not block: a blocking query for a missing key may return after every
                // write to any other key. Pause, so that this loop does not spin.
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Waits until the evicted holders have stopped their programs. Call this after acquiring the
    /// lock, and before starting the program that the lock protects.
    ///
    /// A holder's program counts as stopped once its session has ended, or after
    /// `EVICTION_WAIT_MAX`.
    pub async fn stopped(mut self, request: &LockRequest) {
        if self.last_sighting.is_some() {
            // The key may have been deleted after we last read it. We would not have noticed,
            // because acquiring a lock creates its key if it is missing. So read the key once more.
            // If its create index has changed, `read` adds the previous holders to the sessions
            // that we wait for below.
            while self
                .read(request, READ_AT_ONCE)
                .await
                .is_err_and(|error| error.is_transient())
            {
                sleep(RETRY_PAUSE).await;
            }
        }
        for (session, deadline) in self.deadlines {
            while Instant::now() < deadline
                && semaphore::may_session_be_alive(request, &session).await
            {
                sleep(SESSION_POLL_INTERVAL).await;
            }
        }
    }

    /// Reads the lock's key with a blocking query for an index above `after`. Records its holders
    /// and whether it was deleted, and returns the index of the response.
    async fn read(&mut self, request: &LockRequest, after: u64) -> Result<u64, Error> {
        let read = request
            .client
            .kv()
            .get(&request.key)
            .consistent()
            .timeout(REQUEST_TIME_MAX);
        let answer = read.after(after).wait(CHANGE_WAIT).answer().await?;
        self.note(Instant::now(), answer.value.as_ref().map(Sighting::of));
        Ok(answer.meta.index)
    }

    /// Records the latest state of the lock's key. If the key is gone or has a new `create_index`,
    /// it has been deleted since we last saw it. The sessions that held the lock then have lost it,
    /// but may still be working. They are added to `deadlines`, so that `stopped` waits for them.
    fn note(&mut self, now: Instant, sighting: Option<Sighting>) {
        self.deadlines.retain(|_, deadline| now < *deadline);
        let create_index = sighting.as_ref().map(|sighting| sighting.create_index);
        if let Some(last) = self.last_sighting.take()
            && create_index != Some(last.create_index)
        {
            for session in last.holders {
                self.deadlines.insert(session, now + EVICTION_WAIT_MAX);
            }
        }
        self.last_sighting = sighting;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;
    use tribune_client::{Client, Config};

    use super::*;

    /// Answers one request with `status` and `body`, and closes its connection.
    async fn answer(agent: &TcpListener, status: u16, body: &str) {
        let (stream, _) = agent.accept().await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        let response = format!(
            "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = lines.into_inner();
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_failed_read_does_not_end_the_wait_for_an_evicted_holder() {
        let agent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = agent.local_addr().unwrap().to_string();
        let request = LockRequest {
            client: Client::new(Config::new(address)).unwrap(),
            prefix: "job/".to_owned(),
            key: "job/.lock".to_owned(),
            holders_max: 1,
            session_name: String::new(),
            wait_max: Duration::MAX,
        };
        let mut evicted = EvictedHolders::default();
        evicted.note(Instant::now(), Some(held(1, "a")));
        evicted.note(Instant::now(), None);

        let mut stopped = std::pin::pin!(evicted.stopped(&request));
        for (status, body) in [(500, "No cluster leader"), (200, "[]")] {
            tokio::select! {
                biased;
                () = answer(&agent, status, body) => {}
                () = &mut stopped => panic!("the wait has ended before the session"),
            }
        }
        stopped.await;
    }

    fn held(create_index: u64, holder: &str) -> Sighting {
        Sighting {
            create_index,
            holders: vec![holder.to_owned()],
        }
    }

    #[test]
    fn only_the_deletion_of_the_key_evicts_its_holders() {
        for (case, next, expected) in [
            ("handed over", Some(held(1, "b")), vec![]),
            ("deleted", None, vec!["a"]),
            ("deleted and created again", Some(held(2, "b")), vec!["a"]),
        ] {
            let now = Instant::now();
            let mut evicted = EvictedHolders::default();
            evicted.note(now, Some(held(1, "a")));
            evicted.note(now, next);
            let sessions: Vec<&str> = evicted.deadlines.keys().map(String::as_str).collect();
            assert_eq!(sessions, expected, "{case}");
            evicted.note(now + EVICTION_WAIT_MAX, Some(held(2, "b")));
            assert!(!evicted.deadlines.contains_key("a"), "{case}");
        }
    }
}
