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
    let auth_url = text(&response, "AuthURL");
    let printable_url = tribune_api::visible::line(auth_url);
    requests.console.eprint(&format!(
        "Complete the login in your browser:\n\n    {printable_url}\n\n"
    ));
    if requests.console.is_terminal() && auth_url.starts_with("https://") {
        open_in_browser(auth_url);
    }

    // The provider repeats the `state` parameter in its redirect, which identifies this login.
    let state = query_params(auth_url).remove("state").unwrap_or_default();
    let callback = requests
        .console
        .wait(await_browser(listener, state.clone()), FAILURE)?;
    if let Some(why) = callback.get("error_description").or(callback.get("error")) {
        return Err(Failure::text(format!(
            "{FAILURE}: the provider says {why:?}"
        )));
    }
    login["State"] = state.into();
    login["Code"] = json!(callback.get("code"));
    requests.send("POST", "oidc/callback", &login, FAILURE)
}

/// Opens a page in the user's browser. A failure is ignored, because the user can open it by hand.
fn open_in_browser(url: &str) {
    let _ = process::Command::new(BROWSER_OPENER)
        .arg(url)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
}

/// Serves HTTP until a request carries the expected `state`, and returns that request's query
/// parameters.
async fn await_browser(listener: std::net::TcpListener, state: String) -> io::Result<Params> {
    listener.set_nonblocking(true)?;
    let (sender, mut callbacks) = mpsc::channel(1);
    let respond = move |url: &Uri| {
        let params = query_params(url.query().unwrap_or_default());
        if params.get("state") == Some(&state) {
            // The OIDC provider has redirected the browser to us with the result of the login. Only
            // the first of these redirects is used, so it does not matter if the channel is already
            // full.
            let _ = sender.try_send(params);
        }
        Reply::text(
            StatusCode::OK,
            "You can close this page, and return to the terminal.\n",
        )
    };
    let first_callback = timeout(LOGIN_TIME_MAX, callbacks.recv());
    let params = pages::serve(TcpListener::from_std(listener)?, respond, first_callback)
        .await
        .ok()
        .flatten();
    params.ok_or_else(|| io::Error::other("the browser did not come back within ten minutes"))
}

/// Decodes the query parameters of a URL, or of a bare query string.
fn query_params(url: &str) -> Params {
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
