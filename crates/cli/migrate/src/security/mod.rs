//! Compares the security settings of Consul's running servers (`old`) with those of the Tribune
//! servers that replace them (`new`). The settings are read from the servers' API, because files
//! alone prove nothing: they may be another agent's, and they lack the command-line settings.
//!
//! Invariant: each setting is the same, or a finding says that it differs or cannot be read.

mod table;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tribune_client::{Client, Error, Token};
use tribune_sorted::SortedMap;

use self::values::{AgentSelf, DefaultToken};
pub(crate) use self::values::{SecuritySettings, default_settings};
use crate::join::join_all;
use crate::plan::findings::Finding;
use crate::servers::{Routes, Servers, Unreachable};
use crate::{consul, listed};

/// The settings of each server by its name, or why they cannot be read.
pub(crate) type ServerSettings = SortedMap<String, Result<SecuritySettings, ReadError>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{}", .0.reason)]
    Unreachable(#[from] Unreachable),
    #[error(transparent)]
    Request(#[from] Error),
}

pub(crate) const ADVICE_FOR_PLAN: &str = "To keep these security settings, give -consul-config all \
    files of a running server, and one more file with what it gets by command line or API.";
pub(crate) const ADVICE_FOR_RUN: &str =
    "To keep these security settings, correct the new servers and restart them.";

const DEFAULT_TOKEN_KEY: &str = "acl.tokens.default";

pub(crate) async fn read(routes: &Routes, servers: &Servers) -> ServerSettings {
    let reads = servers
        .iter()
        .map(async |(name, address)| (name.clone(), read_one(routes, name, *address).await));
    join_all(reads).await.into_iter().collect()
}

async fn read_one(
    routes: &Routes,
    name: &str,
    address: SocketAddr,
) -> Result<SecuritySettings, ReadError> {
    let server = routes.reach(name, address).await?;
    let agent_self: AgentSelf = consul::get(&server, "/v1/agent/self").await?;
    let anonymous = consul::changed(&server, |config| config.token = None)?;
    let default_token = default_token(&anonymous).await;
    Ok(SecuritySettings {
        default_token,
        ..SecuritySettings::of_server(agent_self)
    })
}

/// Finds out a server's default token. An agent hides the tokens in its configuration, but a
/// request without a token uses the default token, so `/v1/acl/token/self` reveals it.
async fn default_token(anonymous: &Client) -> DefaultToken {
    let read_own_token = || anonymous.acl().own_token().timeout(consul::ANSWER_TIME_MAX);
    match consul::despite_legacy_mode(read_own_token).await {
        Ok(token) => match token.secret_id.expose() {
            "anonymous" => DefaultToken::None,
            secret => DefaultToken::Known(Token::new(secret)),
        },
        Err(error) if matches!(error.status(), Some(400..500)) => {
            refused_default_token(anonymous).await
        }
        // A timeout or an error of the server says nothing about the token.
        Err(_) => DefaultToken::Unknown,
    }
}

/// Finds out whether `/v1/acl/token/self` was refused because the server's default token does not
/// exist in the cluster. It makes a read that every existing token may make, so a 403 means that
/// the token does not exist.
async fn refused_default_token(anonymous: &Client) -> DefaultToken {
    match anonymous
        .get("/v1/catalog/node/-?stale")
        .timeout(consul::ANSWER_TIME_MAX)
        .await
    {
        Ok(_) => DefaultToken::None,
        Err(error) if error.status() == Some(403) => DefaultToken::Unresolved,
        Err(_) => DefaultToken::Unknown,
    }
}

/// A setting that differs, with its value on the old and on the new servers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Difference<'a> {
    /// The configuration keys that control the setting. Messages use the first as its name.
    keys: &'static [&'static str],
    old: &'a str,
    new: &'a str,
}

/// The names of the old and the new servers that disagree on one security setting.
#[derive(Default)]
struct Sides<'a> {
    old: BTreeSet<&'a str>,
    new: BTreeSet<&'a str>,
}

/// Reports each security setting that differs between an old and a new server. Both directions
/// count: a weaker setting lets intruders in, and a stricter one locks users out.
pub(crate) fn compare(old: &ServerSettings, new: &ServerSettings, advice: &str) -> Vec<Finding> {
    // Servers that differ in the same way share one finding.
    let mut differences = SortedMap::<Difference<'_>, Sides<'_>>::new();
    for (old_name, old_settings) in readable(old) {
        for (new_name, new_settings) in readable(new) {
            for difference in differences_of(old_settings, new_settings) {
                let sides = differences.entry(difference).or_default();
                sides.old.insert(old_name);
                sides.new.insert(new_name);
            }
        }
    }

    let mut findings = Vec::new();
    for (difference, sides) in differences {
        findings.push(describe_difference(difference, sides));
    }
    if !findings.is_empty() {
        findings.push(Finding::change(advice));
    }
    findings.extend(unreadable_findings(old));
    findings.extend(unreadable_findings(new));
    findings
}

fn describe_difference(difference: Difference<'_>, sides: Sides<'_>) -> Finding {
    let Difference { keys, old, new } = difference;
    let key = keys.first().copied().unwrap_or_default();
    let old_names = listed(sides.old);
    let new_names = listed(sides.new);
    let mut text = format!("{key} is {old} on {old_names}, but {new} on {new_names}.");
    if keys.len() > 1 {
        let other_keys = listed(keys.iter().skip(1));
        text.push_str(&format!(" It also depends on {other_keys}."));
    }
    Finding::change(text)
}

fn readable(servers: &ServerSettings) -> impl Iterator<Item = (&str, &SecuritySettings)> {
    servers
        .iter()
        .filter_map(|(name, settings)| Some((name.as_str(), settings.as_ref().ok()?)))
}

fn differences_of<'a>(old: &'a SecuritySettings, new: &'a SecuritySettings) -> Vec<Difference<'a>> {
    let mut differences = Vec::new();
    // A setting whose feature is off on the old server is skipped, such as `acl.down_policy`
    // without ACLs. A different value on the new server cannot take away any protection then.
    for setting in table::all().filter(|setting| !old.without_effect.contains(setting.key())) {
        if let Some(old_value) = old.values.get(setting.key())
            && let Some(new_value) = new.values.get(setting.key())
            && old_value != new_value
        {
            differences.push(Difference {
                keys: setting.keys,
                old: old_value,
                new: new_value,
            });
        }
    }
    if let Some(difference) = token_difference(&old.default_token, &new.default_token) {
        differences.push(difference);
    }
    differences
}

/// Compares the default tokens of two servers. If the comparison needs a secret that is not known,
/// no difference is reported here, and [`unreadable_findings`] lists the setting instead.
fn token_difference(old: &DefaultToken, new: &DefaultToken) -> Option<Difference<'static>> {
    let (old, new) = match (old, new) {
        (DefaultToken::None, DefaultToken::Known(_) | DefaultToken::Unresolved) => {
            ("not set", "set")
        }
        (DefaultToken::Known(_) | DefaultToken::Unresolved, DefaultToken::None) => {
            ("set", "not set")
        }
        (DefaultToken::Known(old), DefaultToken::Known(new)) if old != new => {
            ("one token", "another")
        }
        _ => return None,
    };
    Some(Difference {
        keys: &[DEFAULT_TOKEN_KEY],
        old,
        new,
    })
}

/// Reports the servers whose security settings could not be read, either entirely or in part.
/// Servers for which the same settings are missing are reported together.
fn unreadable_findings(servers: &ServerSettings) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut servers_by_unreadable_keys = SortedMap::<Vec<&str>, Vec<&str>>::new();
    for (name, settings) in servers {
        match settings {
            Ok(settings) => servers_by_unreadable_keys
                .entry(settings.unreadable_keys())
                .or_default()
                .push(name),
            Err(error) => findings.push(Finding::unchecked(format!(
                "The security settings of {name} cannot be read ({error}). To compare them, add \
                 -server-addr={name}=ADDRESS."
            ))),
        }
    }
    for (keys, names) in servers_by_unreadable_keys
        .into_iter()
        .filter(|(keys, _)| !keys.is_empty())
    {
        findings.push(Finding::unchecked(format!(
            "These security settings cannot be read from {}, so compare them yourself: {}.",
            listed(names),
            keys.join(", ")
        )));
    }
    findings
}
