//! A retry may go to any instance of its route, even to one of another split.

use super::*;

/// A port that refuses connections, and that no other test can take.
struct Crashed(tokio::net::TcpSocket);

impl Crashed {
    fn new() -> Crashed {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Crashed(socket)
    }

    /// Returns `row` with the id and the port of an instance that has crashed.
    fn instead_of(&self, mut row: CheckServiceNode) -> CheckServiceNode {
        row.service.id = "crashed".to_owned();
        row.service.port = self.0.local_addr().unwrap().port().into();
        row
    }
}

/// Starts a front door whose first request goes to the crashed instance, whose weight is 100 %.
fn front_with_pool(block: Value, live: &Echo, crashed: &Crashed, tags: [&str; 2]) -> Front {
    let [live_tag, crashed_tag] = tags;
    let front = Front::start(block);
    let crashed_tag = format!("{crashed_tag} weight=1");
    let crashed_row = crashed.instead_of(live.row("green", &[&crashed_tag]));
    front.register("green", &[crashed_row]);
    front.register("blue", &[live.row("blue", &[live_tag])]);
    front
}

#[tokio::test]
async fn a_retry_gets_the_path_and_the_host_of_its_own_split() {
    for protocol in ["http", "grpc"] {
        check_retry_after(&format!(
            "urlprefix-a/ strip=/shop host=green proto={protocol}"
        ))
        .await;
    }
}

async fn check_retry_after(crashed_tag: &str) {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let tags = ["urlprefix-a/ prepend=/blue", crashed_tag];
    let front = front_with_pool(json!({ "routes_from_tags": true }), &live, &crashed, tags);

    let chunks = "5\r\nhello\r\n0\r\n\r\n";
    let reply = front
        .send("POST", "a/shop/cart", "transfer-encoding: chunked", chunks)
        .await;
    assert_eq!((reply.status, reply.line()), (200, "POST /blue/shop/cart"));
    assert_eq!(reply.received("host"), Some("a"));
    assert_eq!(reply.received("x-forwarded-prefix"), None);
    assert_eq!(reply.received("content-length"), Some("5"));
    assert!(reply.received("via").is_some_and(|via| !via.contains(',')));
    assert!(reply.body.ends_with("hello"), "{}", reply.body);

    let traffic = front.edge.take_traffic();
    let counted: Vec<_> = traffic
        .iter()
        .map(|row| (&*row.service, row.traffic.served, row.traffic.failed))
        .collect();
    assert_eq!(counted, [("blue", 1, 0)]);
}

#[tokio::test]
async fn a_websocket_is_retried_at_another_split() {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let tags = ["urlprefix-a/"; 2];
    let front = front_with_pool(json!({ "routes_from_tags": true }), &live, &crashed, tags);
    let upgrade = "connection: upgrade\nupgrade: websocket";
    let mut stream = front.begin("GET", "a/", upgrade).await;
    assert_eq!(Reply::read(&mut stream).await.status, 101);
    stream.write_u8(7).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn without_retries_no_other_split_is_tried() {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let block = json!({ "routes_from_tags": true, "retries": 0 });
    let front = front_with_pool(block, &live, &crashed, ["urlprefix-a/"; 2]);
    assert_eq!(front.get("a/", "").await.status, 503);
    assert_eq!(live.connections(), 0);
}

#[tokio::test]
async fn a_tcp_connection_is_retried_at_another_split() {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let listener = json!({ "name": "db", "listen": "127.0.0.1:5432", "protocol": "tcp" });
    let block = json!({ "routes_from_tags": true, "listeners": [listener] });
    let front = front_with_pool(block, &live, &crashed, ["urlprefix-:5432 proto=tcp"; 2]);
    let database = front.open("db");
    let mut stream = TcpStream::connect(database.address()).await.unwrap();
    assert_eq!(pki::ask(&mut stream, "a/", "").await.instance(), "live");
}

#[tokio::test]
async fn a_split_with_no_share_gets_no_retry() {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let split = json!([
        { "service": "green", "percent": 100 },
        { "service": "blue", "percent": 0 },
    ]);
    let front = Front::start(json!({ "routes": [{ "split": split }] }));
    let catalog = [
        crashed.instead_of(live.row("green", &[])),
        live.row("blue", &[]),
    ];
    let _watches = front.answer_watches(&catalog).await;
    assert_eq!(front.get("a/", "").await.status, 503);
    assert_eq!(live.connections(), 0);
}

#[tokio::test]
async fn the_sticky_cookie_names_the_split_that_has_answered() {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let split = json!([
        { "service": "green", "percent": 50 },
        { "service": "blue", "percent": 50 },
    ]);
    let block = json!({ "routes": [{ "split": split, "sticky_cookie": "seat" }] });
    let catalog = [
        crashed.instead_of(live.row("green", &[])),
        live.row("blue", &[]),
    ];
    let mut cookies = BTreeSet::new();
    // A new front door has not yet learned which instance has crashed.
    for _ in 0..16 {
        let front = Front::start(block.clone());
        let _watches = front.answer_watches(&catalog).await;
        let reply = front.get("a/", "").await;
        cookies.insert(reply.header("set-cookie").unwrap().to_owned());
    }
    assert_eq!(cookies.len(), 1, "{cookies:?}");
}

#[tokio::test]
async fn an_instance_is_tried_again_at_the_port_of_another_split() {
    let (live, crashed) = (Echo::start("live").await, Crashed::new());
    let split = json!([
        { "port": crashed.0.local_addr().unwrap().port(), "percent": 99 },
        { "port": live.address.port(), "percent": 1 },
    ]);
    let front = Front::start(json!({ "routes": [{ "service": "web", "split": split }] }));
    let _watches = front.answer_watches(&[live.row("web", &[])]).await;
    assert_eq!(front.get("a/", "").await.instance(), "live");
}

#[tokio::test]
async fn a_split_that_has_reached_max_requests_leaves_a_request_to_another() {
    let (busy, idle) = (Echo::start("busy").await, Echo::start("idle").await);
    let front = Front::start(json!({ "routes_from_tags": true, "max_requests": 1 }));
    front.register("green", &[busy.row("green", &["urlprefix-a/ weight=1"])]);
    front.register("blue", &[idle.row("blue", &["urlprefix-a/"])]);
    let _unfinished_upload = front.begin("POST", "a/", "content-length: 9").await;
    while busy.connections() == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(front.get("a/", "").await.instance(), "idle");
}
