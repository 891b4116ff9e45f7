//! The global tokens of an auth method that stays behind in a former primary.

use super::*;
use crate::access_control::login::Issuer;
use crate::kv::assert_has;
use crate::stop;

/// Logs in at dc1 with the method `jobs`, and then promotes dc2.
fn log_in_and_promote(sites: &Sites) -> Token {
    let home = sites.home.http;
    let issuer = Issuer::new();
    let config = json!({ "JWTValidationPubKeys": [issuer.0.public_key_pem()] });
    let method =
        json!({ "Name": "jobs", "Type": "jwt", "TokenLocality": "global", "Config": config });
    eventually(
        home,
        "root",
        "PUT",
        "/v1/acl/auth-method",
        &method.to_string(),
    );
    let rule = json!({ "AuthMethod": "jobs", "BindType": "service", "BindName": "web" });
    eventually(
        home,
        "root",
        "PUT",
        "/v1/acl/binding-rule",
        &rule.to_string(),
    );
    let login = json!({ "AuthMethod": "jobs", "BearerToken": issuer.sign("ES256", &json!({})) });
    let token = Token::of(&eventually(
        home,
        "",
        "POST",
        "/v1/acl/login",
        &login.to_string(),
    ));
    token.await_state(sites.far.http, true);
    for copied in ["", "mesh entries"] {
        sites.await_copy(copied, is_current);
    }
    sites.await_link();
    sites
        .command("operator promote", "dc2")
        .expect("dc2 is promoted");
    token
}

#[test]
fn deleting_an_auth_method_in_a_former_primary_ends_its_tokens_everywhere() {
    let sites = Sites::start("dc2", SECONDARY);
    let token = log_in_and_promote(&sites);
    sites
        .command("acl auth-method delete", "-name=jobs")
        .unwrap();
    assert!(!token.works(sites.home.http));
    assert!(!token.works(sites.far.http));
}

#[test]
#[ignore = "waits for a primary that is down"]
fn a_deletion_without_the_primary_says_so_and_ends_the_tokens_when_it_returns() {
    let sites = Sites::start("dc2", SECONDARY);
    let token = log_in_and_promote(&sites);
    let Sites {
        folder,
        home,
        client,
        far,
        far_command,
        ..
    } = sites;
    stop(far);
    let line = format!(
        "acl auth-method delete -http-addr={} -token=root -name=jobs",
        client.http
    );
    let refusal = try_run(folder.path(), &line).unwrap_err();
    assert_has(
        &refusal,
        "the auth method is deleted, but 1 of its tokens may still work",
    );
    let copies = format!(
        "operator copies -http-addr={} -token=root -datacenter=dc1",
        client.http
    );
    let listed = try_run(folder.path(), &copies).unwrap_err();
    assert_has(&listed, "Pending revocations need no decision");
    assert!(!listed.contains("Settle"), "{listed}");
    let refusal = try_run(folder.path(), &format!("{copies} -keep=source")).unwrap_err();
    assert_has(&refusal, "-keep=source cannot undo that");
    assert!(!token.works(home.http));

    let far = far_command.start().unwrap();
    token.await_state(far.http, false);
    await_text(home.http, "root", "/v1/operator/copies", r#""Count":0"#);
}
