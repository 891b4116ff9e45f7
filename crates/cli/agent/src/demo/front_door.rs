//! The demo's front door, and the visitors that give its routes some traffic.

use std::time::Duration;

use tokio::time::sleep;
use tribune_client::{Client, Config, raw};

/// The path and the service of each route, in the order in which they are tried.
const ROUTES: [(&str, &str); 3] = [("/api", "api"), ("/flaky", "flaky"), ("/", "web")];
const VISIT_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the front door's block of the agent's configuration.
pub(super) fn settings(port: u16) -> String {
    let mut block = format!(
        "load_balancer {{ listen = \"127.0.0.1:{port}\" allow_on_server = true request_id = true"
    );
    for (path, service) in ROUTES {
        block.push_str(&format!(
            " routes {{ path = {path:?} service = {service:?} }}"
        ));
    }
    block + " }"
}

/// Sends a request to each route, twice a second.
pub(super) async fn visit_forever(port: u16) {
    let Ok(client) = Client::new(Config::new(format!("127.0.0.1:{port}"))) else {
        return;
    };
    loop {
        sleep(VISIT_INTERVAL).await;
        for (path, _) in ROUTES {
            // `flaky` fails on purpose, and the front door counts that.
            let _ = raw::fetch(&client, path.to_owned()).await;
        }
    }
}
