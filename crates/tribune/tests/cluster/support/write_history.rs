//! Records the acknowledged writes, and checks that a server still has them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};

use tribune_testkit::Agent;
use tribune_testkit::http::Connection;

/// The number of writers. Each has its own key.
pub const WRITERS: usize = 8;

/// The history of all writers.
#[derive(Default)]
pub struct History {
    /// For each writer the highest acknowledged number, and the highest sent one.
    pub writers: Vec<(u64, u64)>,
    /// The highest index any client saw.
    pub index: u64,
}

/// Stops the writers when it is dropped. Otherwise a test that fails would wait for them forever.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes with all writers until `acknowledged` writes are done, then calls `strike`, which ends
/// the server. Each writer stops when its connection breaks.
pub fn load_until(
    history: &mut History,
    address: SocketAddr,
    acknowledged: u64,
    strike: impl FnOnce(),
) {
    history.writers.resize(WRITERS, (0, 0));
    let (done, acknowledgements) = channel();
    let stop = Arc::new(AtomicBool::new(false));
    let index = Arc::new(Mutex::new(history.index));
    std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        let mut threads = Vec::new();
        for (writer, before) in history.writers.clone().into_iter().enumerate() {
            let done = done.clone();
            let stop = stop.clone();
            let index = index.clone();
            threads.push(scope.spawn(move || write(writer, before, address, &done, &stop, &index)));
        }
        drop(done);
        for _ in 0..acknowledged {
            acknowledgements.recv().expect("a writer that still writes");
        }
        strike();
        drop(stopper);
        for (thread, known) in threads.into_iter().zip(&mut history.writers) {
            *known = thread.join().expect("a writer");
        }
    });
    history.index = *index.lock().expect("an index");
}

fn write(
    writer: usize,
    (mut acknowledged, mut sent): (u64, u64),
    address: SocketAddr,
    done: &Sender<()>,
    stop: &AtomicBool,
    index: &Mutex<u64>,
) -> (u64, u64) {
    let Ok(mut client) = Connection::open(address) else {
        return (acknowledged, sent);
    };
    let path = format!("/v1/kv/w/{writer}");
    while !stop.load(Ordering::Relaxed) {
        sent += 1;
        match client.send("PUT", &path, sent.to_string().as_bytes()) {
            Ok(answer) if answer.status == 200 => {
                acknowledged = sent;
                let _ = done.send(());
            }
            Ok(_) => {}
            Err(_) => break,
        }
        if sent % 16 == 0
            && let Ok(answer) = client.send("GET", &path, b"")
        {
            let mut index = index.lock().expect("an index");
            *index = answer.index().max(*index);
        }
    }
    (acknowledged, sent)
}

impl History {
    /// The number of lost acknowledged writes. The index must not be lower than before.
    pub fn lost(&mut self, agent: &Agent) -> u64 {
        let mut client = agent.connect().expect("a connection");
        let mut lost = 0;
        let mut newest = 0;
        for (writer, (acknowledged, sent)) in self.writers.iter_mut().enumerate() {
            let path = format!("/v1/kv/w/{writer}?raw");
            let answer = client.send("GET", &path, b"").expect("an answer");
            newest = answer.index().max(newest);
            let found: u64 = match answer.status {
                200 => answer.text().parse().expect("a number"),
                _ => 0,
            };
            assert!(found <= *sent, "a write that nobody sent");
            lost += u64::from(found < *acknowledged);
            *acknowledged = found;
            *sent = found.max(*sent);
        }
        let index = client
            .send("GET", "/v1/kv/?keys", b"")
            .expect("an answer")
            .index();
        if lost == 0 {
            assert!(
                index >= self.index,
                "the index went back from {} to {index}",
                self.index
            );
        }
        self.index = index.max(newest);
        lost
    }
}
