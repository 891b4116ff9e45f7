//! Programs that lead one after the other by a lock of the Rust client, while their agents are
//! killed, hang and return.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tribune_client::{Client, Config};
use tribune_testkit::{Agent, Signal, WAIT_MAX, wait_until};

use crate::servers::Cluster;

const LOCK_DELAY: Duration = Duration::from_secs(3);

/// How long a lock may be free while programs wait for it.
const FREE_TIME_MAX: Duration = Duration::from_secs(1);

/// The requests of a program that takes a free lock: it looks at the key, takes it, and one may
/// have been on its way. On a busy machine each takes its time.
const REQUESTS: u32 = 3;

/// What a timer may be late on a busy machine.
const TIMER_SLACK: Duration = Duration::from_secs(3);

/// The program at a server begins to lead with a session, or ends.
struct Change {
    server: usize,
    session: Option<String>,
    at: Instant,
}

#[test]
#[ignore = "a long wait: needs twenty seconds"]
fn a_lock_has_one_holder_while_agents_die_hang_and_return() {
    let mut cluster = Cluster::start("");
    let runtime = Runtime::new().expect("a runtime");
    let (sender, changes) = channel();
    for (server, agent) in cluster.agents.iter().enumerate() {
        let client = Client::new(Config::new(agent.http.to_string())).expect("a client");
        runtime.spawn(lead(client, server, sender.clone()));
    }
    let mut leaders = Leaders {
        changes,
        current: None,
    };
    leaders.next(|| {});
    for (fault, remedy) in [(Signal::KILL, None), (Signal::STOP, Some(Signal::CONT))] {
        let server = leaders.server();
        let other = &cluster.agents[(server + 1) % 3];
        let second = leaders.second_key(other);
        cluster.agents[server]
            .process
            .signal(fault)
            .expect("it runs");
        leaders.next_in_time(other, &second);
        match remedy {
            Some(signal) => cluster.agents[server]
                .process
                .signal(signal)
                .expect("it runs"),
            None => cluster.restart(server),
        }
    }
    cluster.wait_for_all();
    let second = leaders.second_key(&cluster.agents[0]);
    for agent in &cluster.agents {
        agent.process.signal(Signal::KILL).expect("it runs");
    }
    let killed = Instant::now();
    let ended = leaders.wait_for_end().duration_since(killed);
    println!("all killed: nobody leads after {ended:?}");
    assert!(ended < LOCK_DELAY + TIMER_SLACK, "{ended:?}");
    (0..3).for_each(|server| cluster.restart(server));
    cluster.wait_for_all();
    leaders.next_in_time(&cluster.agents[0], &second);
}

/// Leads whenever this program gets the lock.
async fn lead(client: Client, server: usize, changes: Sender<Change>) {
    loop {
        match client.lock("leader").lock_delay(LOCK_DELAY).acquire().await {
            Ok(held) => {
                let session = Some(held.session_id().to_owned());
                let _ = changes.send(Change {
                    server,
                    session,
                    at: Instant::now(),
                });
                held.lost().await;
                let _ = changes.send(Change {
                    server,
                    session: None,
                    at: Instant::now(),
                });
            }
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    }
}

struct Leaders {
    changes: Receiver<Change>,
    current: Option<Change>,
}

impl Leaders {
    fn server(&self) -> usize {
        self.current.as_ref().expect("a leader").server
    }

    /// A key that the leader's session holds besides the lock. When the session ends, the servers
    /// free both at the same moment, and their lock-delay ends at the same moment too.
    fn second_key(&self, agent: &Agent) -> String {
        let session = self
            .current
            .as_ref()
            .and_then(|leader| leader.session.as_deref());
        let session = session.expect("a leader");
        let path = format!("/v1/kv/second-{session}");
        take(agent, &path, session);
        path
    }

    /// Waits for the next leader. `second` says when the servers would give the lock to anybody.
    fn next_in_time(&mut self, agent: &Agent, second: &str) {
        let mut session = String::new();
        let ended = wait_until("the leader's session has ended", || {
            let key = agent.get(&format!("{second}?consistent"))?;
            anyhow::ensure!(!key.contains("\"Session\""), "{key}");
            session = agent.put("/v1/session/create", "{}")?;
            Ok(())
        });
        ended.expect("in time");
        let session = session.split('"').nth(3).expect("an id");
        take(agent, second, session);
        let free = Instant::now();
        let mut slowest = Duration::ZERO;
        let led = self.next(|| {
            let sent = Instant::now();
            let _ = agent.get("/v1/kv/leader?consistent");
            slowest = slowest.max(sent.elapsed());
        });
        let took = led.saturating_duration_since(free);
        println!("the lock was free for {took:?}, requests took up to {slowest:?}");
        assert!(
            took < FREE_TIME_MAX + REQUESTS * slowest,
            "{took:?} {slowest:?}"
        );
    }

    /// Waits until a program leads, and says since when. The one before must have ended.
    fn next(&mut self, mut meanwhile: impl FnMut()) -> Instant {
        loop {
            let at = self.change(&mut meanwhile);
            if self.current.is_some() {
                return at;
            }
        }
    }

    fn wait_for_end(&mut self) -> Instant {
        loop {
            let at = self.change(|| {});
            if self.current.is_none() {
                return at;
            }
        }
    }

    fn change(&mut self, mut meanwhile: impl FnMut()) -> Instant {
        let started = Instant::now();
        let change = loop {
            match self.changes.recv_timeout(PAUSE) {
                Err(RecvTimeoutError::Timeout) if started.elapsed() < WAIT_MAX => meanwhile(),
                change => break change.expect("a change in time"),
            }
        };
        let server = change.server;
        let at = change.at;
        let before = self.current.take().map(|leader| leader.server);
        let leads = change.session.is_some();
        assert_eq!(
            before,
            (!leads).then_some(server),
            "server {server} leads: {leads}"
        );
        self.current = leads.then_some(change);
        at
    }
}

/// The time between two looks at a busy machine.
const PAUSE: Duration = Duration::from_millis(20);

/// Takes a key for a session, as soon as the servers allow it.
fn take(agent: &Agent, path: &str, session: &str) {
    let taken = wait_until("the key is free", || {
        let answer = agent.put(&format!("{path}?acquire={session}"), "")?;
        anyhow::ensure!(answer.trim() == "true", "{answer}");
        Ok(())
    });
    taken.expect("in time");
}
