//! Login by browser: shows the page of the provider, and waits until the browser comes back.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use std::{io, process};

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::requests::{Requests, text};
use crate::cli::base::Failure;

/// Servers accept a login for this time.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(600);
const HEAD_BYTES_MAX: u64 = 128 << 10;
/// Browsers open connections that they do not use.
const CONNECTIONS_MAX: usize = 64;
const FAILURE: &str = "Error logging in";

type Params = BTreeMap<String, String>;

/// Returns the token.
pub(super) fn login(requests: &mut Requests<'_>, mut login: Value) -> Result<Value, Failure> {
    let address = requests.flags.text_or("oidc-callback-listen-addr", "localhost:8550");
    let listener = std::net::TcpListener::bind(address)
        .map_err(|why| Failure::text(format!("Error listening at {address}: {why}")))?;
    login["RedirectURI"] = format!("http://{address}/oidc/callback").into();
    login["ClientNonce"] = uuid::Uuid::new_v4().to_string().into();
    let page = requests.send("POST", "oidc/auth-url", &login, FAILURE)?;
    let page = text(&page, "AuthURL");
    requests.console.error(&format!("Complete the login in your browser:\n\n    {page}\n"));
    if requests.console.is_terminal() && page.starts_with("https://") {
        let opener = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };
        let _ = process::Command::new(opener)
            .arg(page)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
    let state = params(page).remove("state").unwrap_or_default();
    let late = |_| io::Error::other("the browser did not come back within ten minutes");
    let returned =
        async { timeout(LOGIN_TIME_MAX, await_browser(listener, &state)).await.map_err(late)? };
    let returned = requests.console.wait(returned, FAILURE)?;
    if let Some(why) = returned.get("error_description").or(returned.get("error")) {
        return Err(Failure::text(format!("{FAILURE}: the provider says {why:?}")));
    }
    (login["State"], login["Code"]) = (state.into(), json!(returned.get("code")));
    requests.send("POST", "oidc/callback", &login, FAILURE)
}

async fn await_browser(listener: std::net::TcpListener, state: &str) -> io::Result<Params> {
    listener.set_nonblocking(true)?;
    let (listener, mut open) = (TcpListener::from_std(listener)?, JoinSet::new());
    loop {
        tokio::select! {
            accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => {
                open.spawn(answer(accepted?.0));
            }
            Some(answered) = open.join_next() => {
                let params = answered?.unwrap_or_default();
                if params.get("state").is_some_and(|sent| sent == state) {
                    return Ok(params);
                }
            }
        }
    }
}

async fn answer(mut stream: TcpStream) -> io::Result<Params> {
    let mut lines = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let page = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
                You can close this page, and return to the terminal.\n";
    stream.write_all(page.as_bytes()).await?;
    Ok(params(first.split(' ').nth(1).unwrap_or_default()))
}

fn params(url: &str) -> Params {
    let decoded =
        |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into();
    let pairs = url.split(['?', '&']).filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), decoded(value))).collect()
}
