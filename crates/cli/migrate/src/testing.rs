//! An agent for unit tests, whose answers never change.

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tribune_client::{Client, Config};

thread_local! {
    /// The agents that this thread's test has started. Each test has its own thread, so they stop
    /// when the test ends. Otherwise the tests would exceed a Mac's default limit of 256 files.
    static AGENTS: RefCell<Vec<RunningAgent>> = RefCell::default();
}

/// Stops an agent when it is dropped.
struct RunningAgent {
    address: SocketAddr,
    must_stop: Arc<AtomicBool>,
}

impl Drop for RunningAgent {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::SeqCst);
        // The agent looks at the flag only when a connection arrives.
        let _ = TcpStream::connect(self.address);
    }
}

/// Starts an agent that answers until the calling test ends. `answers` has the JSON for each path,
/// with its parameters if they matter; others get 404. A number is the status of an error.
pub(crate) fn agent(answers: Value) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let must_stop = Arc::new(AtomicBool::new(false));
    let running = RunningAgent {
        address,
        must_stop: must_stop.clone(),
    };
    AGENTS.with_borrow_mut(|agents| agents.push(running));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            if must_stop.load(Ordering::SeqCst) {
                return;
            }
            let mut reader = BufReader::new(stream.unwrap());
            let lines = reader.by_ref().lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let target = head.split(' ').nth(1).unwrap_or_default();
            let path = target.split('?').next().unwrap_or_default();
            let answer = answers.get(target).unwrap_or(&answers[path]);
            let status = if answer.is_null() {
                404
            } else {
                answer.as_u64().unwrap_or(200)
            };
            let body = answer.to_string();
            let fields = format!("Connection: close\r\nContent-Length: {}", body.len());
            // The client may be gone.
            let _ = write!(
                reader.get_mut(),
                "HTTP/1.1 {status} -\r\n{fields}\r\n\r\n{body}"
            );
            let _ = reader.read_to_end(&mut Vec::new());
        }
    });
    address
}

pub(crate) fn client(address: SocketAddr) -> Client {
    Client::new(Config::new(address.to_string())).unwrap()
}
