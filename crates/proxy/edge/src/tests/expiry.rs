//! A connection ends with the certificate that authenticated its client or its instance.

use tokio::io::AsyncWrite;

use super::instance::Speaks;
use super::pki::{Ca, acceptor_with, ask, shake};
use super::*;

/// Long enough for a few handshakes on a busy machine.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(6);

async fn open_websocket(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), url: &str) {
    let reply = ask(stream, url, "connection: upgrade\r\nupgrade: websocket\r\n").await;
    assert_eq!(reply.status, 101, "{url}");
    assert_echoes(stream).await;
}

async fn assert_echoes(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    stream.write_u8(7).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(
        timeout(TIME_MAX, stream.read_u8()).await.unwrap().unwrap(),
        7
    );
}

async fn wait_for_end(stream: &mut (impl AsyncRead + Unpin)) {
    timeout(TIME_MAX, stream.read_u8())
        .await
        .unwrap()
        .unwrap_err();
}

#[tokio::test]
#[ignore = "needs seven seconds, until a certificate expires"]
async fn websockets_and_tcp_connections_end_when_the_client_certificate_expires() {
    let ca = Ca::new(&["*.a.test"]);
    let web = Echo::start("web-1").await;
    let front = Front::start(json!({
        "certificate_dir": ca.directory(), "client_ca_file": ca.file(),
        "routes": [
            { "host": "www.a.test", "service": "web", "client_certificate": true },
            {
                "protocol": "tls", "host": "db.a.test", "service": "web",
                "client_certificate": true,
            },
            { "host": "open.a.test", "service": "web" },
        ],
    }));
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    let client = ca.client(Some(ca.short_lived_key("ada", CERTIFICATE_LIFE)));
    let mut streams = Vec::new();
    for host in ["www.a.test", "db.a.test", "open.a.test"] {
        let mut stream = shake(&client, front.proxy.address(), host).await.unwrap();
        open_websocket(&mut stream, &format!("{host}/")).await;
        streams.push(stream);
    }

    let mut unauthenticated = streams.pop().unwrap();
    for stream in &mut streams {
        wait_for_end(stream).await;
    }
    assert_echoes(&mut unauthenticated).await;
}

#[tokio::test]
#[ignore = "needs seven seconds, until a certificate expires"]
async fn a_connection_ends_when_the_verified_certificate_of_its_instance_expires() {
    let ca = Ca::new(&[]);
    let key = ca.short_lived_key("inner.test", CERTIFICATE_LIFE);
    let web = Echo::speaking("web-1", Speaks::Tls(acceptor_with(key))).await;
    let front = Front::start(json!({
        "instance_tls": true, "instance_ca_file": ca.file(), "instance_server_name": "inner.test",
        "show_error_details": true,
        "routes": [
            { "host": "verified", "service": "web" },
            { "host": "unverified", "service": "web", "instance_skip_verify": true },
        ],
    }));
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    let mut verified = TcpStream::connect(front.proxy.address()).await.unwrap();
    open_websocket(&mut verified, "verified/").await;
    let mut unverified = TcpStream::connect(front.proxy.address()).await.unwrap();
    open_websocket(&mut unverified, "unverified/").await;

    wait_for_end(&mut verified).await;
    assert_echoes(&mut unverified).await;
    let reply = front.get("verified/", "").await;
    assert!(
        reply.status == 503 && reply.body.contains("expired"),
        "{reply:?}"
    );
}
