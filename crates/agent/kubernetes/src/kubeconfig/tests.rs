//! Kubeconfig files as kubectl and the tools of the clouds write them.

use std::fs;

use tempfile::TempDir;
use tribune_fixtures::log::TestLog;

use super::*;
use crate::log::KubeconfigLog;
use crate::login::Authenticator;

const KUBECONFIG: &str = "\
apiVersion: v1
clusters:
- cluster:
    server: https://other.test
  name: other
- cluster:
    certificate-authority: ca.pem  # relative to this file
    extensions:
    - extension:
        audience: shop
      name: client.authentication.k8s.io/exec
    server: https://main.test
    tls-server-name: api
  name: arn:aws:eks:eu-west-1:1:cluster/main
contexts:
- context:
    cluster: arn:aws:eks:eu-west-1:1:cluster/main
    user: 42
  name: main
current-context: \"main\"
preferences: {}
users:
- name: 42
  user:
    exec:
      apiVersion: client.authentication.k8s.io/v1
      args:
      - --port
      - 8080
      command: ./plugin
      env: null
      provideClusterInfo: true
";

/// Writes each file into a directory of its own, next to a `ca.pem` with its number.
fn load(files: &[&[u8]]) -> (Result<Context, ConfigError>, TempDir) {
    let root = tempfile::tempdir().unwrap();
    let mut paths = Vec::new();
    for (number, content) in files.iter().enumerate() {
        let directory = root.path().join(number.to_string());
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("ca.pem"), format!("ca {number}")).unwrap();
        fs::write(directory.join("config"), content).unwrap();
        paths.push(directory.join("config"));
    }
    (Context::of_files(&paths), root)
}

fn with_sections(cluster: &str, user: &str) -> Result<Context, ConfigError> {
    let text = format!(
        "current-context: c\ncontexts: [{{name: c, context: {{cluster: c, user: u}}}}]\n\
         clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]"
    );
    load(&[text.as_bytes()]).0
}

#[test]
fn the_current_context_is_read_in_any_encoding_and_with_any_line_ends() {
    let windows = format!("\u{feff}{}", KUBECONFIG.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [KUBECONFIG.as_bytes(), windows.as_bytes(), &utf16] {
        let (context, root) = load(&[content]);
        let Context {
            cluster,
            user,
            warnings,
            ..
        } = context.unwrap();
        assert_eq!(cluster.server, "https://main.test");
        assert_eq!(cluster.tls_server_name, "api");
        assert_eq!(cluster.ca.read().unwrap(), "ca 0");
        assert_eq!(
            cluster.plugin_config,
            serde_json::json!({ "audience": "shop" })
        );
        assert!(!cluster.skips_tls_verify);
        assert!(warnings.is_empty(), "{warnings:?}");
        let plugin = user.plugin.unwrap();
        assert_eq!(plugin.command, "./plugin");
        assert_eq!(plugin.args, ["--port", "8080"]);
        assert_eq!(plugin.directory, root.path().join("0"));
        assert!(plugin.provide_cluster_info.is_true());
    }
}

#[test]
fn the_first_file_with_a_value_or_a_name_decides() {
    let first = b"clusters: null\nusers:\n- name: 42\n  user: {token: first}\ncontexts:\n";
    let (context, _root) = load(&[b"", first, KUBECONFIG.as_bytes(), b"current-context: later"]);
    let Context { cluster, user, .. } = context.unwrap();
    assert_eq!(cluster.ca.read().unwrap(), "ca 2");
    assert_eq!(user.token, "first");
}

#[test]
fn inline_data_wins_over_a_file() {
    let cluster = "server: s, certificate-authority: absent, certificate-authority-data: 'YW Jj'";
    let context = with_sections(
        cluster,
        "exec: {}, auth-provider: null, client-key-data: '?'",
    );
    let Context { cluster, user, .. } = context.unwrap();
    assert_eq!(cluster.ca.read().unwrap(), "abc");
    assert!(user.plugin.is_none());
    assert_eq!(
        user.key.read().unwrap_err().to_string(),
        "client-key-data is not base64 of PEM"
    );
}

#[test]
fn only_a_true_boolean_turns_off_verification() {
    for (value, expected) in [
        ("true", true),
        ("True", true),
        ("yes", true),
        ("false", false),
        ("maybe", false),
    ] {
        let context = with_sections(&format!("server: s, insecure-skip-tls-verify: {value}"), "");
        assert_eq!(
            context.unwrap().cluster.skips_tls_verify,
            expected,
            "{value}"
        );
    }
}

#[test]
fn mistakes_are_named_without_a_secret() {
    let of_text = |text: &str| load(&[text.as_bytes()]).0;
    for (result, expected) in [
        (of_text(""), "it has no current-context"),
        (
            of_text("current-context: a"),
            "it has no context named \"a\"",
        ),
        (of_text("a: 1\nb: c: secret"), "at line 2"),
        (
            of_text(&KUBECONFIG.replace("name: 42", "name: 43")),
            "it has no user named \"42\"",
        ),
        (with_sections("", ""), "its cluster has no server"),
        (
            with_sections("server: s, proxy-url: secret", ""),
            "proxy-url must start with",
        ),
        (
            with_sections("server: s", "auth-provider: {name: gcp}"),
            "auth-provider is not",
        ),
        (
            with_sections("server: s", "as: [secret]"),
            "has the wrong type",
        ),
        (
            with_sections("server: s, proxy-url: [secret]", ""),
            "has the wrong type",
        ),
    ] {
        let message = result.err().unwrap().to_string();
        assert!(
            message.contains(expected) && !message.contains("secret"),
            "{message}"
        );
    }
}

#[test]
fn a_mistake_in_another_context_is_harmless() {
    let other = "- cluster: {server: [a], proxy-url: '?', misspelt: 1}";
    let text = KUBECONFIG.replace("- cluster:\n    server: https://other.test", other)
        + "- {name: other, user: {exec: a, auth-provider: {name: gcp}}}";
    let context = load(&[text.as_bytes()]).0.unwrap();
    assert!(context.warnings.is_empty(), "{:?}", context.warnings);
}

#[tokio::test]
async fn credentials_are_tried_in_the_order_of_kubectl() {
    let plugin = r#"exec: {command: echo, args: ['{"status": {"token": "plugin"}}']}"#;
    let certificate = "client-certificate-data: YQ==, client-key-data: Yg==";
    let oidc = "auth-provider: {name: oidc, config: {id-token: id}}";
    for (user, authorization, identity) in [
        (format!("token: t, {plugin}"), "Bearer t", ""),
        (format!("{certificate}, {plugin}"), "", "a\nb"),
        (
            format!("username: a, password: b, {plugin}"),
            "Basic YTpi",
            "",
        ),
        (format!("tokenFile: absent, {plugin}"), "Bearer plugin", ""),
        (
            format!("token: t, tokenFile: absent, {certificate}"),
            "Bearer t",
            "a\nb",
        ),
        (
            format!("token: t, username: a, client-key: absent, {oidc}"),
            "Bearer t",
            "",
        ),
        (oidc.to_owned(), "Bearer id", ""),
    ] {
        let context = with_sections("server: s", &user).unwrap();
        let authenticator = Authenticator::new(context.user, KubeconfigLog::default());
        let login = authenticator.login(&context.cluster).await.unwrap();
        assert_eq!(
            (&*login.authorization, login.identity_pem.trim()),
            (authorization, identity)
        );
    }
}

#[test]
fn a_field_without_its_effect_is_named_without_a_secret() {
    let https = |more| format!("server: 'https://s', {more}");
    let both = "certificate-authority: a, certificate-authority-data: b";
    let unchecked = "certificate-authority: a, insecure-skip-tls-verify: true";
    for (cluster, user, expected) in [
        (
            https("Insecure-Skip-TLS-Verify: true"),
            "",
            "\"Insecure-Skip-TLS-Verify\" of the cluster",
        ),
        (
            https("insecure-skip-tls-verify: 1"),
            "",
            "insecure-skip-tls-verify is neither",
        ),
        (
            https(both),
            "",
            "certificate-authority is ignored, because the same key",
        ),
        (
            https(unchecked),
            "",
            "certificate-authority is ignored, because insecure",
        ),
        ("server: s".to_owned(), "", "server has no scheme"),
        (
            "server: 'https://a:secret@s'".to_owned(),
            "",
            "the user in the URL",
        ),
        (
            "server: 'HTTP://s'".to_owned(),
            "token: secret",
            "sent unencrypted",
        ),
        (
            "server: 'http://s'".to_owned(),
            "auth-provider: {name: gcp}",
            "have no credentials",
        ),
        (https(""), "'token:secret': a", "\"token\" of the user"),
        (
            https(""),
            "token: secret, username: a",
            "username is ignored",
        ),
        (https(""), "password: secret", "password is ignored"),
        (
            https(""),
            "client-key-data: secret",
            "client-key is ignored",
        ),
        (
            "server: 'http://s'".to_owned(),
            "username: a, password: secret",
            "password is ignored",
        ),
        (
            https("extensions: secret"),
            "",
            "\"extensions\" of the cluster has the wrong type",
        ),
        (
            https(""),
            "as-groups: secret",
            "\"as-groups\" of the user has the wrong type",
        ),
        (
            https(""),
            "exec: {command: a, env: A=secret}",
            "\"env\" of \"exec\" of the user",
        ),
        (
            https(""),
            "exec: {command: a, env: [A=secret]}",
            "\"env\" of \"exec\" of the user",
        ),
        (https(""), "as-groups: [a]", "as-groups"),
        (
            https(""),
            "exec: {command: a, interactiveMode: Always}",
            "interactiveMode is ignored",
        ),
        (
            https(""),
            "exec: {command: a, arguments: [secret]}",
            "\"arguments\" of exec",
        ),
        (
            https(""),
            "token: secret, auth-provider: {name: gcp}",
            "auth-provider is ignored",
        ),
        (
            https(""),
            "auth-provider: {name: oidc, config: {id-token: secret}}",
            "not renewed",
        ),
    ] {
        let warnings = with_sections(&cluster, user).unwrap().warnings;
        let [warning] = &warnings[..] else {
            panic!("{expected}: {warnings:?}")
        };
        let message = warning.to_string();
        assert!(
            message.contains(expected) && !message.contains("secret"),
            "{message}"
        );
    }
}

#[test]
fn only_files_that_choose_no_cluster_fall_back_to_the_service_account() {
    let in_pod = |of_files| fall_back(of_files, Some(Context::default()));
    for of_files in [
        load(&[b"kind: Config"]).0,
        Context::of_list("absent".to_owned()),
    ] {
        let warnings = in_pod(of_files).unwrap().warnings;
        assert!(matches!(warnings[..], [Warning::ServiceAccountInstead(_)]));
    }
    assert!(in_pod(load(&[b"current-context: absent"]).0).is_err());
    assert!(fall_back(load(&[b""]).0, None).is_err());
}

#[test]
fn the_fingerprint_depends_on_the_ca_or_else_on_the_server() {
    let fingerprint = |cluster| {
        with_sections(cluster, "")
            .unwrap()
            .cluster
            .fingerprint()
            .unwrap()
    };
    // The start of the SHA-256 of "abc". The CA is "a b\r\nc".
    assert_eq!(
        fingerprint("server: s, certificate-authority-data: YSBiDQpj"),
        "ba7816bf8f01"
    );
    assert_eq!(fingerprint("server: abc"), "ba7816bf8f01");
}

#[test]
fn only_the_value_with_the_wrong_type_is_left_out() {
    let text = KUBECONFIG.replace("- 8080", "- [a]\n      - 8080") + "- a";
    let Context { user, warnings, .. } = load(&[b"a", text.as_bytes()]).0.unwrap();
    assert_eq!(user.plugin.unwrap().args, ["--port", "8080"]);
    assert_eq!(warnings.len(), 3, "{warnings:?}");
}

#[test]
fn an_unnamed_context_needs_no_current_context() {
    let text = "contexts: [{context: {cluster: c}}]\nusers: [{user: {token: t}}]\n\
        clusters: [{name: c, cluster: {server: s}}]";
    let Context { cluster, user, .. } = load(&[text.as_bytes()]).0.unwrap();
    assert_eq!([cluster.server, user.token], ["s", "t"]);
    let named = text.replace("{context:", "{name: a, context:");
    assert!(matches!(
        load(&[named.as_bytes()]).0,
        Err(ConfigError::NoCurrentContext)
    ));
}

#[tokio::test]
async fn an_unreadable_credential_is_named_and_the_next_one_is_used() {
    let plugin = r#"exec: {command: echo, args: ['{"status": {"token": "plugin"}}']}"#;
    for (key, more, authorization) in [
        ("tokenFile", "", "Bearer plugin"),
        ("tokenFile", "token: t", "Bearer t"),
        ("client-certificate", "", "Bearer plugin"),
        ("client-certificate", "token: t", "Bearer t"),
    ] {
        let (log, _guard) = TestLog::start();
        let user = format!("{key}: absent, {plugin}, {more}");
        let context = with_sections("server: s", &user).unwrap();
        let authenticator = Authenticator::new(context.user, KubeconfigLog::default());
        let login = authenticator.login(&context.cluster).await.unwrap();
        assert_eq!(login.authorization, authorization);
        assert_eq!(log.with(&format!("{key} is ignored")).len(), 1, "{user}");
    }
}
