//! Rotates a token file, against an agent that answers by the token of each request.

use std::sync::Arc;

use serde_json::json;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::*;

/// How the agent treats a token that it knows.
#[derive(Clone, Copy)]
enum Access {
    Reads {
        services: &'static [&'static str],
        nodes: &'static [&'static str],
    },
    Fails(u16),
}

const FULL: Access = Access::Reads {
    services: &["api", "web"],
    nodes: &["app1"],
};
const ONLY_WEB: Access = Access::Reads {
    services: &["web"],
    nodes: &["app1"],
};
const NO_NODES: Access = Access::Reads {
    services: &["api", "web"],
    nodes: &[],
};

type Tokens = Arc<Mutex<BTreeMap<&'static str, Access>>>;

/// A balancer that uses the token `old`, and whose file now contains the token `new`.
struct Setup {
    current: CurrentToken,
    tokens: Tokens,
    _file: NamedTempFile,
    _agent: JoinSet<()>,
}

impl Setup {
    async fn new(tokens: &[(&'static str, Access)]) -> Setup {
        let tokens: Tokens = Arc::new(Mutex::new(tokens.iter().copied().collect()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, "old").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let client = Client::new(tribune_client::Config::new(address)).unwrap();
        let current = CurrentToken::new(client.with_token_file(file.path().to_str().unwrap()));
        std::fs::write(&file, "new").unwrap();

        let mut agent = JoinSet::new();
        let known_tokens = tokens.clone();
        agent.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                respond(stream, &known_tokens).await;
            }
        });
        Setup {
            current,
            tokens,
            _file: file,
            _agent: agent,
        }
    }

    /// Checks the file, and returns the token that is in use afterwards.
    async fn refresh(&self) -> String {
        self.current.refresh().await;
        let token = self.current.in_use.borrow().clone();
        token.unwrap().secret().to_owned()
    }

    fn reason(&self) -> Option<CheckError> {
        Some(self.current.last_rejection().as_ref()?.reason.clone())
    }
}

async fn respond(stream: TcpStream, tokens: &Tokens) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    let mut lines = head.lines();
    let token = lines.find_map(|line| line.strip_prefix("x-consul-token: "));
    let access = tokens.lock().unwrap().get(token.unwrap()).copied();
    let (status, body) = match access {
        None => (403, "ACL not found".to_owned()),
        Some(Access::Fails(status)) => (status, String::new()),
        Some(Access::Reads { services, .. }) if head.contains(List::Services.path()) => {
            let tags: BTreeMap<_, _> = services.iter().map(|name| (name, ["v1"])).collect();
            (200, json!(tags).to_string())
        }
        Some(Access::Reads { nodes, .. }) => {
            let nodes: Vec<_> = nodes.iter().map(|name| json!({ "Node": name })).collect();
            (200, json!(nodes).to_string())
        }
    };
    let response = format!(
        "HTTP/1.1 {status} Status\r\nx-consul-results-filtered-by-acls: true\r\n\
         connection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn a_token_that_reads_as_much_as_the_old_one_is_used_at_once() {
    for (old, new) in [(FULL, FULL), (ONLY_WEB, ONLY_WEB), (ONLY_WEB, FULL)] {
        let setup = Setup::new(&[("old", old), ("new", new)]).await;
        assert_eq!(setup.refresh().await, "new");
    }
}

#[tokio::test]
async fn a_token_that_reads_less_waits_until_the_old_one_is_revoked() {
    for (new, list, name) in [
        (ONLY_WEB, List::Services, "api"),
        (NO_NODES, List::Nodes, "app1"),
    ] {
        let setup = Setup::new(&[("old", FULL), ("new", new)]).await;
        assert_eq!(setup.refresh().await, "old");
        let expected = CheckError::CannotRead(list, name.to_owned());
        assert_eq!(setup.reason(), Some(expected));
        assert_eq!(setup.refresh().await, "old");

        setup.tokens.lock().unwrap().remove("old");
        assert_eq!(setup.refresh().await, "new");
    }
}

#[tokio::test]
async fn a_rejected_token_is_used_once_it_has_the_permissions() {
    let setup = Setup::new(&[("old", FULL), ("new", ONLY_WEB)]).await;
    assert_eq!(setup.refresh().await, "old");
    setup.tokens.lock().unwrap().insert("new", FULL);
    tokio::time::pause();
    tokio::time::advance(COMPARISON_PAUSE).await;
    tokio::time::resume();
    assert_eq!(setup.refresh().await, "new");
}

#[tokio::test]
async fn an_unknown_token_is_never_used() {
    for tokens in [&[("old", FULL)][..], &[]] {
        let setup = Setup::new(tokens).await;
        assert_eq!(setup.refresh().await, "old");
        assert_eq!(setup.reason(), Some(CheckError::UnknownToken));
    }
}

#[tokio::test]
async fn an_overloaded_agent_neither_refuses_nor_confirms_a_token() {
    for status in [429, 500] {
        for affected in ["old", "new"] {
            let setup = Setup::new(&[("old", FULL), ("new", FULL)]).await;
            let failure = Access::Fails(status);
            setup.tokens.lock().unwrap().insert(affected, failure);
            assert_eq!(setup.refresh().await, "old", "{status} for {affected}");
            assert_eq!(setup.reason(), None);

            setup.tokens.lock().unwrap().insert(affected, FULL);
            assert_eq!(setup.refresh().await, "new");
        }
    }
}
