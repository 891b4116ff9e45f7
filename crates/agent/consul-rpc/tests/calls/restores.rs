//! The restore that moves Consul's data, and tokens that come with it.

use std::io::Write as _;
use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tribune_api::acl::Token;
use tribune_archive::{Meta, Row};
use tribune_base::clock::wall_ms;
use tribune_consul_wire::{RpcError, msgpack};
use tribune_http_api::Call;
use tribune_state::acl::Details;
use tribune_state::catalog::CheckRow;
use tribune_state::replication::{LineageRow, RowFamily};

use crate::server::TestServer;

/// Restores a backup with these rows and the index 7. Returns the status and the body.
pub async fn restore(server: &TestServer, query: &str, rows: &[Row]) -> (StatusCode, String) {
    let mut bytes = Vec::new();
    rows.iter().for_each(|row| row.put(&mut bytes));
    let meta = Meta {
        size: bytes.len() as u64,
        index: 7,
        ..Meta::default()
    };
    let mut archive = tribune_archive::begin(Vec::new(), meta).unwrap();
    archive.write_all(&bytes).unwrap();
    let query = format!("save=false&{query}");
    let call = Call::in_process(Method::PUT, &query, archive.finish().unwrap().into());
    let reply = tribune_http_api::answer(&server.api, "/v1/snapshot", call).await;
    (
        reply.status,
        String::from_utf8_lossy(&reply.body).into_owned(),
    )
}

#[tokio::test]
async fn a_restore_can_require_standby_and_continue_above_an_index() {
    let server = TestServer::start("").await;
    server.http("PUT /v1/kv/a", "1").await;
    let (_, refusal) = restore(&server, "standby", &[]).await;
    assert!(refusal.contains("not in standby"), "{refusal}");
    let lineage = LineageRow::Epochs(RowFamily::Keys, Default::default());
    let (status, refusal) = restore(&server, "above=9000", &[Row::Lineage(lineage.into())]).await;
    assert!(
        status == StatusCode::BAD_REQUEST && refusal.contains("shares rows"),
        "{refusal}"
    );
    assert_eq!(
        restore(&server, "above=x", &[]).await.0,
        StatusCode::BAD_REQUEST
    );
    assert_eq!(server.http("GET /v1/kv/a?raw", "").await, 1);

    server
        .http("PUT /v1/operator/mode", r#"{"Mode": "standby"}"#)
        .await;
    assert_eq!(
        restore(&server, "standby&above=9000", &[]).await,
        (StatusCode::OK, String::new())
    );
    let read = server.call("KVS.Get", &json!({"Key": "a"})).await.unwrap();
    assert_eq!(read["Entries"], Value::Null);
    assert!(read["Index"].as_u64() > Some(9000), "{read}");
}

#[tokio::test]
async fn a_move_learns_that_a_refused_restore_is_not_worth_repeating() {
    let server = TestServer::start("").await;
    let orphan = [Row::Check(Arc::new(CheckRow {
        id: "orphan".into(),
        ..CheckRow::default()
    }))];
    assert_eq!(
        restore(&server, "standby", &[]).await.0,
        StatusCode::INTERNAL_SERVER_ERROR
    );
    server
        .http("PUT /v1/operator/mode", r#"{"Mode": "standby"}"#)
        .await;
    assert_eq!(
        restore(&server, "standby", &orphan).await.0,
        StatusCode::UNPROCESSABLE_ENTITY
    );
    assert_eq!(
        restore(&server, "", &orphan).await.0,
        StatusCode::INTERNAL_SERVER_ERROR
    );
}

#[tokio::test]
async fn restores_through_one_agent_do_not_count_against_another() {
    let busy = TestServer::start("").await;
    let idle = TestServer::start("").await;
    let permits = &busy.api.budgets.restores;
    let count = u32::try_from(permits.available_permits()).unwrap();
    let _running = permits.try_acquire_many(count).unwrap();

    assert_eq!(
        restore(&busy, "", &[]).await.0,
        StatusCode::TOO_MANY_REQUESTS
    );
    assert_eq!(restore(&idle, "", &[]).await.0, StatusCode::OK);
}

/// A new token lasts at least a minute, so a restore brings its end closer.
#[tokio::test]
async fn an_agent_learns_when_a_token_expires_and_then_finds_none() {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Found {
        token: Option<Token>,
    }
    let server = TestServer::with_acl().await;
    let made = server
        .http("PUT /v1/acl/token", r#"{"ExpirationTTL": "1h"}"#)
        .await;
    let name = json!({"TokenID": made["SecretID"], "TokenIDType": "secret", "AllowStale": true});
    let resolve = async || {
        let reply = server.call_encoded("ACL.TokenRead", &name).await.unwrap();
        msgpack::decode::<Found>(&reply).unwrap().token
    };
    assert_eq!(
        json!(resolve().await.unwrap().expiration_time),
        made["ExpirationTime"]
    );

    let mut rows: Vec<_> = server.server.view().acl().all().cloned().collect();
    for row in &mut rows {
        if let Details::Token(token) = &mut Arc::make_mut(row).details {
            token.expires_ms = token.expires_ms.map(|_| wall_ms() - 1);
        }
    }
    let rows: Vec<_> = rows.into_iter().map(Row::Acl).collect();
    assert_eq!(
        restore(&server, "", &rows).await,
        (StatusCode::OK, String::new())
    );
    assert!(resolve().await.is_none());
    let read = server
        .call("KVS.Get", &json!({"Key": "a", "Token": made["SecretID"]}))
        .await;
    assert_eq!(read, Err(RpcError::failed("ACL not found")));
}
