//! What a restore does to tokens, and what its dry run and `snapshot diff` show.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;

use super::login::Issuer;
use super::*;
use crate::kv::assert_has;
use crate::{program, temp_dir};

/// Runs a `snapshot` command on a file in `folder`. Returns its output and its warnings.
fn snapshot(at: &User, folder: &Path, words: &str) -> String {
    snapshot_as("tribune", at, folder, words)
}

fn snapshot_as(name: &str, at: &User, folder: &Path, words: &str) -> String {
    let mut command = program(
        &format!("snapshot {words} file")
            .split(' ')
            .collect::<Vec<_>>(),
    );
    command
        .env("CONSUL_HTTP_ADDR", at.http.to_string())
        .env("CONSUL_HTTP_TOKEN", &at.secret);
    let output = command
        .arg0(name)
        .current_dir(folder)
        .stderr(Stdio::piped())
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

fn works(user: &User) -> bool {
    user.get("/v1/acl/token/self").status == 200
}

#[test]
fn a_login_ends_with_its_method_or_is_named_with_it() {
    let (_agent, root) = closed("");
    let dir = temp_dir();
    let issuer = Issuer::new();
    snapshot(&root, dir.path(), "save");
    issuer.trust(&root);
    let login = || root.with(text(&parsed(&issuer.login(&root, &json!({})))["SecretID"]));
    let web = login();
    web.write("/v1/agent/service/register", &json!({ "Name": "web" }));
    let rule = json!({ "AuthMethod": "m", "BindType": "node", "BindName": "a" });
    root.write("/v1/acl/binding-rule", &rule);
    let node = login();
    let [of_web, of_node] = [&web, &node].map(|user| {
        format!(
            ":\n  {} token created via login (auth method m)\n",
            user.accessor()
        )
    });
    let warning = format!("Replace and delete them{of_node}");
    let output = snapshot(&root, dir.path(), "restore -dry-run");
    assert_has(&output, &format!("the file lacks them{of_web}"));
    assert_has(&output, &warning);
    assert_has(
        &snapshot_as("consul", &root, dir.path(), "restore"),
        &warning,
    );
    assert_eq!([&web, &node].map(works), [false, true]);
}

#[test]
fn a_restore_asks_the_agents_for_their_tokens_and_names_a_silent_one() {
    let dir = temp_dir();
    let servers = [AgentCommand::server(program_path(), &dir.path().join("server")).config(CLOSED)];
    let server = servers[0].start().unwrap();
    let client = AgentCommand::client(program_path(), "web", &dir.path().join("web"), &servers)
        .config(CLOSED)
        .config(&format!("acl {{ tokens {{ agent = {ROOT:?} }} }}"))
        .start()
        .unwrap();
    let root = User::of(&server, ROOT);
    let at_client = User::of(&client, ROOT);
    // After a restart, only this check tells the server that the node has an agent. The leader adds
    // it a moment after the agent has registered its node.
    at_client.await_text("/v1/health/node/web", "serfHealth", true);
    snapshot(&root, dir.path(), "save");
    let [used, unused] = [(); 2].map(|()| root.grant(r#"key "a" { policy = "read" }"#));
    let stays = format!("the agents need them:\n  {}\n", used.accessor());

    at_client.write("/v1/agent/token/default", &json!({ "Token": used.secret }));
    let output = snapshot(&root, dir.path(), "restore -dry-run");
    assert!(
        output.contains(&stays) && !output.contains("Warning"),
        "{output}"
    );

    client.process.pause().unwrap();
    let output = snapshot(&root, dir.path(), "restore");
    assert_has(
        &output,
        "may lose one:\n  web: the tokens of its last report stay\n",
    );
    assert_eq!([&used, &unused].map(works), [true, false]);
    // No other token is lost now, so the silent agent does not matter.
    let output = snapshot(&root, dir.path(), "restore -dry-run");
    assert!(
        output.contains(&stays) && !output.contains("Warning"),
        "{output}"
    );

    server.process.kill();
    let _server = servers[0].start().unwrap();
    let output = snapshot(&root, dir.path(), "restore -dry-run");
    assert_has(
        &output,
        "may lose one:\n  web: the leader has no report of it\n",
    );
}

#[test]
fn a_dry_run_and_a_diff_show_intentions_and_settings_but_no_secret() {
    let (_agent, root) = closed("");
    let dir = temp_dir();
    let intend = |source: &str, action: &str| {
        let path = format!("/v1/connect/intentions/exact?source={source}&destination=db");
        root.write(&path, &json!({ "Action": action }));
    };
    let set_secrets = |ca: Value, key: String| {
        let config = json!({ "JWTValidationPubKeys": key });
        root.write(
            "/v1/acl/auth-method",
            &json!({ "Name": "m", "Type": "jwt", "Config": config }),
        );
        root.write(
            "/v1/connect/ca/configuration",
            &json!({ "Provider": "consul", "Config": ca }),
        );
    };
    set_secrets(
        json!({ "LeafCertTTL": "48h" }),
        Issuer::new().0.public_key_pem(),
    );
    intend("web", "allow");
    intend("same", "allow");
    snapshot(&root, dir.path(), "save");
    assert_eq!(snapshot(&root, dir.path(), "diff"), "No differences\n");

    let pair = Issuer::new().0;
    let ca = json!({ "leaf_cert_ttl": "24h", "PrivateKey": pair.serialize_pem() });
    set_secrets(ca, pair.public_key_pem());
    intend("web", "deny");
    intend("new", "deny");
    let query = json!({ "Name": "q", "Service": { "Service": "db" } });
    parsed(&root.send("POST", "/v1/query", &query.to_string()));
    root.write("/v1/kv-limits/app/?history=3", &Value::Null);
    let expected = "\
changed  auth method  m
changed  config   service-intentions/db
added    intention  new => db (deny now)
changed  intention  web => db (allow in the file, deny now)
added    query    q
changed  setting  CA LeafCertTTL (48h in the file, 24h now)
added    setting  CA PrivateKey
changed  setting  CA root
added    setting  history limits of app/
";
    assert_eq!(snapshot(&root, dir.path(), "diff"), expected);
    (0..22).for_each(|key| drop(root.write(&format!("/v1/kv/{key}"), &json!(1))));
    root.write("/v1/kv-limits/secret/?history=0", &Value::Null);
    let output = snapshot(&root, dir.path(), "restore -dry-run");
    assert!(
        !output.contains("secret/"),
        "a history that is off stays off: {output}"
    );
    expected
        .lines()
        .for_each(|line| assert_has(&output, &format!("  {line}\n")));
    assert_has(&output, "  and 2 more of this kind\n");
    let output = snapshot(&root, dir.path(), "restore -dry-run -only=acl");
    assert_has(&output, "undoes:\n  changed  auth method  m\n\n");
}

#[test]
fn a_method_with_single_strings_works_after_a_restore_from_the_format_of_consul() {
    let (_agent, root) = closed("");
    let dir = temp_dir();
    let issuer = Issuer::new();
    let config = json!({
        "JWTValidationPubKeys": issuer.0.public_key_pem(), "JWTSupportedAlgs": "ES256",
        "BoundAudiences": "a", "ClaimMappings": [{ "user": "user" }], "ExpirationLeeway": "60",
    });
    let mut create = program(&["acl", "auth-method", "create", "-name=m", "-type=jwt"]);
    create.args([
        format!("-config={config}"),
        format!("-http-addr={}", root.http),
    ]);
    assert!(
        create
            .env("CONSUL_HTTP_TOKEN", ROOT)
            .output()
            .unwrap()
            .status
            .success()
    );
    let rule = json!({ "AuthMethod": "m", "BindType": "service", "BindName": "${value.user}" });
    root.write("/v1/acl/binding-rule", &rule);
    snapshot(&root, dir.path(), "save -format=consul");
    let (_other, other) = closed("");
    snapshot(&other, dir.path(), "restore");
    assert_eq!(
        parsed(&other.get("/v1/acl/auth-method/m"))["Config"],
        config
    );
    let status = |audience| issuer.login(&other, &json!({ "aud": audience })).status;
    assert_eq!(["a", "b"].map(status), [200, 500]);
}
