//! The OIDC login: opens the provider's page in a browser, and waits for the provider to redirect
//! the browser to a local listener.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use std::{io, process};

use hyper::{StatusCode, Uri};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tribune_cli_base::Failure;
use tribune_http_server::{Reply, pages};
use tribune_ordering::CollectOrdered as _;
use tribune_os::process::BROWSER_OPENER;

use super::requests::{Requests, text};

/// The servers forget a login that is not completed within this time.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(600);
const FAILURE: &str = "Error logging in";

type Params = BTreeMap<String, String>;

/// Completes the `login` request in a browser, and returns the new token.
pub(super) fn login(requests: &mut Requests<'_>, mut login: Value) -> Result<Value, Failure> {
    let address = requests
        .flags
        .text_or("oidc-callback-listen-addr", "localhost:8550");
    let listener = tribune_os::net::sockets::listen_at(address)
        .map_err(|why| Failure::text(format!("Error listening at {address}: {why}")))?;
    login["RedirectURI"] = format!("http://{address}/oidc/callback").into();
    login["ClientNonce"] = uuid::Uuid::new_v4().to_string().into();
    let response = requests.send("POST", "oidc/auth-url", &login, FAILURE)?;
    let page = text(&response, "AuthURL");
    let shown = tribune_api::visible::line(page);
    requests.console.eprint(&format!(
        "Complete the login in your browser:\n\n    {shown}\n\n"
    ));
    if requests.console.is_terminal() && page.starts_with("https://") {
        let _ = process::Command::new(BROWSER_OPENER)
            .arg(page)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
    let state = params(page).remove("state").unwrap_or_default();
    let returned = requests
        .console
        .wait(await_browser(listener, state.clone()), FAILURE)?;
    if let Some(why) = returned.get("error_description").or(returned.get("error")) {
        return Err(Failure::text(format!(
            "{FAILURE}: the provider says {why:?}"
        )));
    }
    login["State"] = state.into();
    login["Code"] = json!(returned.get("code"));
    requests.send("POST", "oidc/callback", &login, FAILURE)
}

/// Serves HTTP until a request carries the expected `state`, and returns that request's query
/// parameters.
async fn await_browser(listener: std::net::TcpListener, state: String) -> io::Result<Params> {
    listener.set_nonblocking(true)?;
    let (sender, mut returned) = mpsc::channel(1);
    let page = move |url: &Uri| {
        let params = params(url.query().unwrap_or_default());
        if params.get("state") == Some(&state) {
            // Only the first callback is used, so it does not matter if the channel is full.
            let _ = sender.try_send(params);
        }
        Reply::text(
            StatusCode::OK,
            "You can close this page, and return to the terminal.\n",
        )
    };
    let end = timeout(LOGIN_TIME_MAX, returned.recv());
    let params = pages::serve(TcpListener::from_std(listener)?, page, end)
        .await
        .ok()
        .flatten();
    params.ok_or_else(|| io::Error::other("the browser did not come back within ten minutes"))
}

/// Decodes the query parameters of a URL, or of a bare query string.
fn params(url: &str) -> Params {
    let decoded = |text: &str| {
        percent_decode_str(&text.replace('+', " "))
            .decode_utf8_lossy()
            .into()
    };
    let pairs = url
        .split(['?', '&'])
        .filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), decoded(value)))
        .collect_map()
}
