//! A fake cloud for tests: an HTTP server on a loopback port, whose responses the test supplies.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::timeout;

const REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);

pub(crate) struct MockCloud {
    pub url: String,
    listener: TcpListener,
}

pub(crate) struct MockRequest {
    /// The request line and the headers.
    pub head: String,
    pub body: String,
}

impl MockCloud {
    pub async fn start() -> MockCloud {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        MockCloud {
            url: format!("http://{}", listener.local_addr().unwrap()),
            listener,
        }
    }

    /// Answers the next request, and returns it.
    pub async fn respond(&self, status: u16, response: &str) -> MockRequest {
        let (stream, _) = timeout(REQUEST_WAIT_MAX, self.listener.accept())
            .await
            .unwrap()
            .unwrap();
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await.unwrap();
        let response = format!("HTTP/1.1 {status} Status\r\n\r\n{response}");
        stream.write_all(response.as_bytes()).await.unwrap();
        MockRequest {
            head,
            body: String::from_utf8(body).unwrap(),
        }
    }

    /// Answers one request with each of these bodies, and returns the requests.
    pub async fn serve(&self, responses: &[&str]) -> Vec<MockRequest> {
        let mut requests = Vec::new();
        for response in responses {
            requests.push(self.respond(200, response).await);
        }
        requests
    }
}
