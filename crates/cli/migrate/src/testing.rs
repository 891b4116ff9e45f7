//! A fake agent for unit tests, which answers HTTP requests with fixed responses.

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use tribune_client::{Client, Config};

thread_local! {
    /// The agents that this thread's test has started. Each test has its own thread, so they stop
    /// when the test ends. Otherwise the tests would exceed macOS's default of 256 open files.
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
        // Connect to wake the agent, which checks `must_stop` only when a connection arrives.
        let _ = TcpStream::connect(self.address);
    }
}

/// Starts an agent that runs until the calling test ends. `answers` maps each path, with its query
/// string if that matters, to the JSON response. A number instead of a response is sent as the HTTP
/// status. Any other path gets 404.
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
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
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
            // Errors are ignored, because the client may already have closed the connection.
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
