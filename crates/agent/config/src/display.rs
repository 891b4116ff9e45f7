//! Formats settings for `/v1/agent/self`: durations are written as in Go, and secrets are hidden.

use serde_json::{Map, Value as Json};
use tribune_api::duration::GoDuration;
use tribune_balancer_core::matcher::url::replace_login;

use super::listen_addresses::cloud::CloudJoin;
use super::settings::Settings;
use crate::keys_and_defaults::{KeyType, find};

/// Returns the value to show for a configuration key. If the key is not set, that is normally its
/// default.
///
/// Tribune accepts some of Consul's keys without implementing them. Their defaults have no effect,
/// so this returns `None` for such a key if it is not set.
pub fn setting(settings: &Settings, key: &str) -> Option<Json> {
    let definition = find(key)?;

    // An unset key of a block such as `tls.https` inherits its value from `tls.defaults`.
    let tls_block_and_name = key
        .strip_prefix("tls.")
        .and_then(|rest| rest.split_once('.'));
    if let Some((block, name)) = tls_block_and_name
        && !settings.is_set(key)
        && block != "defaults"
        && find(&format!("tls.defaults.{name}")).is_some()
    {
        return setting(settings, &format!("tls.defaults.{name}"));
    }
    if definition.kind == KeyType::Secret {
        return Some(HIDDEN.into());
    }
    if !settings.is_set(key) && !definition.used {
        return None;
    }
    let value: Json = settings.get(key);
    Some(match definition.kind {
        KeyType::Bool => value.as_bool().unwrap_or_default().into(),
        KeyType::Int | KeyType::Count | KeyType::Bytes => value.as_i64().unwrap_or_default().into(),
        KeyType::Float => number(value.as_f64()),
        KeyType::Duration => duration(&value),
        KeyType::Level => value.as_str().unwrap_or_default().to_uppercase().into(),
        KeyType::Text | KeyType::Path | KeyType::Secret => {
            value.as_str().unwrap_or_default().into()
        }
        KeyType::List if key.starts_with("retry_join") => settings
            .get::<Vec<String>>(key)
            .iter()
            .map(|entry| CloudJoin::shown(entry))
            .collect(),
        KeyType::List | KeyType::Cidrs => list_or_empty(value),
        KeyType::Durations => durations(&value),
        KeyType::Map if value.is_object() => value,
        KeyType::Object if value.is_object() => without_secrets(value),
        KeyType::Map | KeyType::Object => Map::new().into(),
        KeyType::Objects if key.ends_with("_headers") => {
            without_header_values(list_or_empty(value))
        }
        KeyType::Objects if key == "load_balancer" => {
            without_logins(without_secrets(list_or_empty(value)))
        }
        KeyType::Objects | KeyType::Services | KeyType::Checks => {
            without_secrets(list_or_empty(value))
        }
    })
}

/// Hides what may be a secret in definitions: tokens, passwords, keys and the headers of requests.
pub fn without_secrets(value: Json) -> Json {
    match value {
        Json::Object(members) => Json::Object(
            members
                .into_iter()
                .map(|(name, member)| hide_if_secret(name, member))
                .collect(),
        ),
        Json::Array(items) => items.into_iter().map(without_secrets).collect(),
        plain => plain,
    }
}

/// Hides the value of one member of an object if its name suggests a secret.
fn hide_if_secret(name: String, value: Json) -> (String, Json) {
    let normalized_name = name.to_lowercase().replace('_', "");
    let is_secret = SECRETS
        .iter()
        .any(|secret| normalized_name.contains(secret));
    let is_empty = value.is_null() || value == "";
    if is_secret && !is_empty {
        (name, HIDDEN.into())
    } else {
        (name, without_secrets(value))
    }
}

/// Hides the user and the password of each URL.
fn without_logins(value: Json) -> Json {
    match value {
        Json::Object(members) => members
            .into_iter()
            .map(|(name, member)| (name, without_logins(member)))
            .collect(),
        Json::Array(items) => items.into_iter().map(without_logins).collect(),
        Json::String(text) => without_login(&text).unwrap_or(text).into(),
        plain => plain,
    }
}

/// Hides the `user:password` part of a URL in `text`, or returns `None` if there is nothing to
/// hide. Whatever precedes the URL's `://` stays unchanged, unless it also contains a
/// `user:password@`.
fn without_login(text: &str) -> Option<String> {
    let (through_scheme, after_scheme) = text.split_once("://")?;
    let has_password = |word: &str| {
        word.rsplit_once('@')
            .is_some_and(|(login, _)| login.contains(':'))
    };
    // In a text such as `user:secret@host http://other`, a password precedes the first `://`.
    if through_scheme.split_whitespace().any(has_password) {
        return Some(replace_login(text, &format!("{HIDDEN}@")).into_owned());
    }
    let (_login, host_and_path) = after_scheme.rsplit_once('@')?;
    Some(format!("{through_scheme}://{HIDDEN}@{host_and_path}"))
}

/// Takes a JSON list of HTTP headers, each of the form `{"name": .., "value": ..}`, and hides every
/// field except `name`. A header's value may be a password.
fn without_header_values(mut headers: Json) -> Json {
    let header_objects = headers
        .as_array_mut()
        .into_iter()
        .flatten()
        .filter_map(Json::as_object_mut);
    for (name, value) in header_objects.flatten() {
        if !name.eq_ignore_ascii_case("name") {
            *value = HIDDEN.into();
        }
    }
    headers
}

fn list_or_empty(value: Json) -> Json {
    if value.is_array() {
        value
    } else {
        Json::Array(Vec::new())
    }
}

fn duration(value: &Json) -> Json {
    let parsed = value
        .as_str()
        .and_then(|text| text.parse::<GoDuration>().ok());
    parsed.unwrap_or_default().to_string().into()
}

/// Formats an object whose members are all durations.
fn durations(value: &Json) -> Json {
    let members = value.as_object().into_iter().flatten();
    let formatted = members.map(|(name, member)| (name.clone(), duration(member)));
    Json::Object(formatted.collect())
}

/// Formats a float setting. A missing value or -1 means "no limit" and is shown as the largest
/// float. A whole number is shown without a decimal point.
fn number(value: Option<f64>) -> Json {
    match value {
        None | Some(-1.0) => f64::MAX.into(),
        Some(float) => format!("{float}")
            .parse::<i64>()
            .map_or_else(|_| float.into(), Json::from),
    }
}

const HIDDEN: &str = "hidden";

/// A field counts as a secret if its name, in lower case and without underscores, contains one of
/// these.
const SECRETS: &[&str] = &[
    "token",
    "password",
    "secret",
    "privatekey",
    "header",
    "credential",
    "basicauth",
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::keys_and_defaults::rows;

    fn shown(key: &str, value: Json) -> Json {
        let mut settings = Settings::new(false);
        settings.set(find(key).unwrap().key, value);
        setting(&settings, key).unwrap()
    }

    #[test]
    fn values_are_shown_as_go_writes_them() {
        for (key, value, expected) in [
            ("dns_config.node_ttl", json!("90s"), json!("1m30s")),
            (
                "dns_config.service_ttl",
                json!({ "web": "5s" }),
                json!({ "web": "5s" }),
            ),
            ("log_level", json!("warn"), json!("WARN")),
            ("limits.rpc_rate", json!(-1), json!(f64::MAX)),
            ("limits.rpc_rate", json!(2.5), json!(2.5)),
            ("limits.rpc_rate", json!(30.0), json!(30)),
            ("encrypt", json!("s3cret"), json!("hidden")),
            ("retry_join", json!(["a"]), json!(["a"])),
            (
                "connect.ca_config",
                json!({ "private_key": "s" }),
                json!({ "private_key": "hidden" }),
            ),
        ] {
            assert_eq!(shown(key, value), expected, "{key}");
        }
    }

    #[test]
    fn a_block_of_tls_shows_what_it_inherits() {
        let mut settings = Settings::new(false);
        settings.set("tls.defaults.ca_file", "ca.pem".into());
        assert_eq!(
            setting(&settings, "tls.https.ca_file"),
            Some("ca.pem".into())
        );
        settings.set("tls.https.ca_file", "own.pem".into());
        assert_eq!(
            setting(&settings, "tls.https.ca_file"),
            Some("own.pem".into())
        );
    }

    #[test]
    fn secrets_never_appear() {
        let values = [
            json!("s3cret"),
            json!(["s3cret"]),
            json!([{ "Token": "s3cret" }]),
        ];
        for row in rows().filter(|row| row.kind == KeyType::Secret) {
            assert_eq!(shown(row.key, values[0].clone()), "hidden", "{}", row.key);
        }
        let headers = json!([{ "name": "Authorization", "Value": "s3cret" }]);
        let hidden = json!([{ "name": "Authorization", "Value": "hidden" }]);
        assert_eq!(
            shown("ui_config.metrics_proxy.add_headers", headers),
            hidden
        );
        for key in ["services", "sync", "watches", "config_entries.bootstrap"] {
            assert_eq!(
                shown(key, values[2].clone()),
                json!([{ "Token": "hidden" }])
            );
        }
    }

    #[test]
    fn only_logins_are_hidden_in_a_string_with_a_url() {
        for (text, expected) in [
            ("https://ann:p/w@host/a", "https://hidden@host/a"),
            (
                "/bin/curl https://ann:pw@host",
                "/bin/curl https://hidden@host",
            ),
            ("jdbc:mysql://ann:pw@host", "jdbc:mysql://hidden@host"),
            (
                "ask: ann@a.org, https://host",
                "ask: ann@a.org, https://host",
            ),
            ("ann@a.org", "ann@a.org"),
            (
                "ann:pw@proxy/?to=https://host",
                "hidden@proxy/?to=https://host",
            ),
        ] {
            assert_eq!(without_logins(text.into()), expected);
        }
    }
}
