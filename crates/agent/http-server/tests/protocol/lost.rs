//! The warnings about connections that a server cannot serve.

use tribune_http_server::LostConnection;
use tribune_http_server::clients::ConnectionLimit;
use tribune_http_server::server::lost::{LossWarnings, WARNING_INTERVAL};

#[tokio::test(start_paused = true)]
async fn a_server_warns_about_each_kind_of_loss_once_a_minute() {
    let refused = |limit| LostConnection::OverLimit {
        limit,
        client: "127.0.0.1:1".parse().unwrap(),
    };
    let losses = [
        refused(ConnectionLimit::PerClient),
        refused(ConnectionLimit::Total),
        LostConnection::NotAccepted(std::io::ErrorKind::OutOfMemory.into()),
    ];
    let warnings = LossWarnings::default();
    for _ in 0..2 {
        for lost in &losses {
            assert_eq!([warnings.claim(lost), warnings.claim(lost)], [true, false]);
        }
        tokio::time::advance(WARNING_INTERVAL).await;
    }
}
