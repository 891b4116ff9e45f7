//! An agent with a `load_balancer` block is reloaded and stopped while clients use it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::scope;

use tribune_testkit::http::Connection;
use tribune_testkit::{AgentCommand, free_port, wait_until_equal};

use crate::{program_path, start, stop, temp_dir};

/// Another agent is the instance, and answers this.
const PATH: &str = "/v1/status/leader";

/// Asks on one connection until the balancer says that it ends, or closes it between two requests.
fn ask_by_http1(address: SocketAddr, answered: &AtomicUsize) {
    let mut connection = Connection::open(address).expect("a connection");
    while let Ok(answer) = connection.send("GET", PATH, b"") {
        answer.good().expect("the answer of the instance");
        answered.fetch_add(1, Ordering::Relaxed);
    }
}

/// Asks on one connection until the balancer accepts no further streams.
#[tokio::main(flavor = "current_thread")]
async fn ask_by_http2(address: SocketAddr, answered: &AtomicUsize) {
    let stream = tokio::net::TcpStream::connect(address)
        .await
        .expect("a connection");
    stream.set_nodelay(true).expect("a socket");
    let (sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    while let Ok(mut sender) = sender.clone().ready().await {
        let request = hyper::Request::get(format!("http://web{PATH}"))
            .body(())
            .expect("a request");
        let Ok((answer, _)) = sender.send_request(request, true) else {
            return;
        };
        let mut answer = match answer.await {
            Err(error) if error.reason() == Some(h2::Reason::NO_ERROR) => return,
            answer => answer.expect("an answer"),
        };
        assert_eq!(answer.status(), 200);
        while let Some(data) = answer.body_mut().data().await {
            data.expect("the whole body");
        }
        answered.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn no_request_fails_while_the_agent_of_a_balancer_is_reloaded_and_stopped() {
    let dir = temp_dir();
    let instance = start(&AgentCommand::dev(program_path()));
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let port = instance.http.port();
    let file = dir.path().join("balancer.hcl");
    let configure = |retries: u32| {
        let text = format!(
            r#"service {{ name = "web", port = {port} }}
            load_balancer {{ service = "web", listen = "{address}", retries = {retries} }}"#
        );
        std::fs::write(&file, text).expect("a file");
    };
    configure(0);
    let agent =
        start(&AgentCommand::dev(program_path()).arg(format!("-config-file={}", file.display())));
    let status = || Ok(Connection::open(address)?.send("GET", PATH, b"")?.status);
    wait_until_equal("an instance", &200, status).expect("the balancer works");
    let answered: [AtomicUsize; 8] = Default::default();
    scope(|threads| {
        for (count, ask) in answered
            .iter()
            .zip([ask_by_http1, ask_by_http2].into_iter().cycle())
        {
            threads.spawn(move || ask(address, count));
        }
        for retries in 1..=4 {
            configure(retries);
            agent.put("/v1/agent/reload", "").expect("a reload");
            answered
                .iter()
                .for_each(|count| count.store(0, Ordering::Relaxed));
            let all_ask = || {
                Ok(answered
                    .iter()
                    .all(|count| count.load(Ordering::Relaxed) > 20))
            };
            wait_until_equal("answers", &true, all_ask).expect("each connection goes on");
        }
        stop(agent);
    });
}
