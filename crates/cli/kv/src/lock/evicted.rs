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
use super::semaphore::{self, CHANGE_WAIT, REQUEST_TIME_MAX, RETRY_PAUSE};

/// The longest wait for an evicted holder, which equals the default lock-delay. Even a holder that
/// cannot reach the servers has stopped by then. A limit is needed because an application may keep
/// its session for other work.
const EVICTION_WAIT_MAX: Duration = Duration::from_secs(15);

/// How often the sessions of evicted holders are read. An ordinary handover may take this long too.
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

/// The holders that have lost their place because `.lock` was deleted.
#[derive(Default)]
pub(super) struct EvictedHolders {
    last_sighting: Option<Sighting>,
    /// The latest time by which each session's program has stopped.
    deadlines: SortedMap<String, Instant>,
}

impl EvictedHolders {
    /// Follows the key until this future is dropped. The contender's own requests report errors.
    pub async fn follow(&mut self, request: &LockRequest) -> Infallible {
        let mut index = 0;
        loop {
            index = self.read(request, index).await.unwrap_or(0);
            let is_waiting = index > 0 && self.last_sighting.is_some();
            if !is_waiting {
                // Poll instead of blocking, because the index of a missing key may rise with every
                // write to another key.
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Returns once no evicted holder can still run its program. Call it while holding the lock.
    pub async fn stopped(mut self, request: &LockRequest) {
        if self.last_sighting.is_some() {
            // The lock may have been granted before `follow` saw the deletion.
            while self
                .read(request, 0)
                .await
                .is_err_and(|error| error.is_transient())
            {
                sleep(RETRY_PAUSE).await;
            }
        }
        for (session, deadline) in self.deadlines {
            while Instant::now() < deadline && semaphore::is_session_alive(request, &session).await
            {
                sleep(SESSION_POLL_INTERVAL).await;
            }
        }
    }

    /// Waits for an index above `after`, notes the key, and returns the index of the response.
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
    use super::*;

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
