//! What a token may see through the methods of access control.

use serde_json::{Value, json};
use tribune_consul_wire::RpcError;

use crate::server::{ROOT_TOKEN, TestServer};

async fn create(server: &TestServer, noun: &str, row: Value) -> Value {
    server
        .http(&format!("PUT /v1/acl/{noun}"), &row.to_string())
        .await
}

async fn by_secret(server: &TestServer, secret: &Value) -> Value {
    let arguments = json!({"TokenID": secret, "TokenIDType": "secret", "AllowStale": true});
    server.call("ACL.TokenRead", &arguments).await.unwrap()["Token"].take()
}

#[tokio::test]
async fn a_token_resolves_only_its_own_roles_and_policies() {
    let server = TestServer::with_acl().await;
    let rules = r#"{"KEY": {"a": {"policy": "READ"}}}"#;
    let own = create(&server, "policy", json!({"Name": "own", "Rules": rules})).await;
    let other = create(&server, "policy", json!({"Name": "other"})).await;
    let role = create(
        &server,
        "role",
        json!({"Name": "own", "Policies": [{"Name": "own"}]}),
    )
    .await;
    let other_role = create(&server, "role", json!({"Name": "other"})).await;
    let token = create(&server, "token", json!({"Roles": [{"Name": "own"}]})).await;
    let resolve = async |method: &str, field: &str, row: &Value, token: &Value| {
        server
            .call(method, &json!({field: [row["ID"]], "Token": token}))
            .await
    };
    let secret = &token["SecretID"];
    let denied = Err(RpcError::Denied);

    let roles = resolve("ACL.RoleResolve", "RoleIDs", &role, secret)
        .await
        .unwrap();
    assert_eq!(roles["Roles"][0]["Policies"][0]["ID"], own["ID"]);
    let policies = resolve("ACL.PolicyResolve", "PolicyIDs", &own, secret)
        .await
        .unwrap();
    assert_eq!(
        policies["Policies"][0]["Rules"],
        "\nkey \"a\" {\n\tpolicy = \"read\"\n}"
    );
    assert_eq!(
        resolve("ACL.RoleResolve", "RoleIDs", &other_role, secret).await,
        denied
    );
    assert_eq!(
        resolve("ACL.PolicyResolve", "PolicyIDs", &other, secret).await,
        denied
    );
    assert_eq!(
        resolve("ACL.PolicyResolve", "PolicyIDs", &own, &json!("")).await,
        denied
    );
    let by_accessor = resolve("ACL.PolicyResolve", "PolicyIDs", &own, &token["AccessorID"]).await;
    assert_eq!(by_accessor, Err(RpcError::failed("ACL not found")));

    server
        .http(
            &format!("DELETE /v1/acl/policy/{}", own["ID"].as_str().unwrap()),
            "",
        )
        .await;
    let deleted = resolve("ACL.PolicyResolve", "PolicyIDs", &own, secret)
        .await
        .unwrap();
    assert_eq!(deleted["Policies"], json!([]));
}

#[tokio::test]
async fn only_the_holder_and_those_who_make_tokens_see_a_secret() {
    let server = TestServer::with_acl().await;
    create(
        &server,
        "policy",
        json!({"Name": "reader", "Rules": "acl = \"read\""}),
    )
    .await;
    let reader = create(&server, "token", json!({"Policies": [{"Name": "reader"}]})).await;
    let token = create(&server, "token", json!({})).await;
    let by_accessor = async |caller: &Value| {
        let name =
            json!({"TokenID": token["AccessorID"], "TokenIDType": "accessor", "Token": caller});
        server.call("ACL.TokenRead", &name).await
    };

    assert_eq!(
        by_secret(&server, &token["SecretID"]).await["AccessorID"],
        token["AccessorID"]
    );
    for no_secret in [&token["AccessorID"], &json!(""), &json!("<hidden>")] {
        assert_eq!(by_secret(&server, no_secret).await, Value::Null);
    }
    let shown = by_accessor(&json!(ROOT_TOKEN)).await.unwrap();
    assert_eq!(
        (&shown["Token"]["SecretID"], &shown["Redacted"]),
        (&token["SecretID"], &json!(false))
    );
    let hidden = by_accessor(&reader["SecretID"]).await.unwrap();
    assert_eq!(
        (&hidden["Token"]["SecretID"], &hidden["Redacted"]),
        (&json!("<hidden>"), &json!(true))
    );
    let absent = "00000000-1111-2222-3333-444444444444";
    let absent = json!({"TokenID": absent, "TokenIDType": "accessor", "Token": ROOT_TOKEN});
    assert_eq!(
        server.call("ACL.TokenRead", &absent).await.unwrap()["Token"],
        Value::Null
    );
    let policies = server
        .call("ACL.PolicyList", &json!({"Token": reader["SecretID"]}))
        .await;
    assert_eq!(policies.unwrap()["Policies"][2]["Name"], "reader");
    let list = server
        .call("ACL.TokenList", &json!({"Token": reader["SecretID"]}))
        .await
        .unwrap();
    assert!(
        list["Tokens"]
            .as_array()
            .unwrap()
            .iter()
            .all(|row| row["SecretID"] == "<hidden>")
    );
    for refused in [
        by_accessor(&json!("")).await,
        server.call("ACL.TokenList", &json!({})).await,
    ] {
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .starts_with("Permission denied")
        );
    }
}

#[tokio::test]
async fn an_agent_gets_one_policy_with_the_rules_that_hold_in_its_datacenter() {
    let server = TestServer::with_acl().await;
    let name = json!({"Name": "n1"});
    let templated = json!([
        {"TemplateName": "builtin/node", "TemplateVariables": name, "Datacenters": ["DC1"]},
        {"TemplateName": "builtin/nomad-server", "Datacenters": ["dc2"]},
    ]);
    let sent =
        json!({"ACLToken": {"TemplatedPolicies": templated}, "Create": true, "Token": ROOT_TOKEN});
    let made = server.call("ACL.TokenSet", &sent).await.unwrap();
    assert_eq!(made["TemplatedPolicies"][0]["TemplateVariables"], name);

    let token = by_secret(&server, &made["SecretID"]).await;
    let resolve = async |secret: &Value| {
        let wanted = json!({"PolicyIDs": [token["Policies"][0]["ID"]], "Token": secret});
        server.call("ACL.PolicyResolve", &wanted).await
    };
    let rules =
        "\nnode \"n1\" {\n\tpolicy = \"write\"\n}\nservice_prefix \"\" {\n\tpolicy = \"read\"\n}";
    assert_eq!(
        resolve(&made["SecretID"]).await.unwrap()["Policies"][0]["Rules"],
        rules
    );
    assert_eq!(resolve(&json!("anonymous")).await, Err(RpcError::Denied));
}
