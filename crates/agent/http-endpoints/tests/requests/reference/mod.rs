//! Generates `openapi.json` and `http-api.md` in `docs/reference`, from the table of routes and the
//! files in `openapi/`. The suite `tests/programs/openapi` compares the result with a real agent.

mod checks;
mod fields;
mod merge;
mod model;
mod page;
mod yaml;

use hyper::header::CONTENT_TYPE;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tribune_testkit::reference::{assert_anchors_are_unique, assert_up_to_date};

use self::model::Document;
use super::memory::{api, send};

/// The limit for the document, which is part of the program.
const DOCUMENT_BYTES_MAX: usize = 512 * 1024;

#[test]
fn the_reference_is_complete_and_up_to_date() {
    let tree = merge::document();
    let mistakes = checks::mistakes(&tree);
    assert!(
        mistakes.is_empty(),
        "correct the files in crates/agent/http-endpoints/openapi:\n{}",
        mistakes.join("\n")
    );
    assert_up_to_date("openapi.json", &merge::encode(&tree));

    let document: Document = serde_json::from_value(tree).unwrap();
    let page = page::render(&document);
    assert_up_to_date("http-api.md", &page);
    assert_anchors_are_unique(&page);
}

#[test]
fn mistakes_in_the_description_are_found() {
    let document = merge::document();
    let leader = "/paths/~1v1~1status~1leader";
    let operation = document.pointer(leader).unwrap()["get"].clone();
    for (pointer, replacement, expected) in [
        (
            leader.to_owned(),
            json!({}),
            "GET /v1/status/leader has no operation",
        ),
        (
            leader.to_owned(),
            json!({ "put": operation }),
            "PUT /v1/status/leader has no route",
        ),
        (
            format!("{leader}/get/description"),
            json!(""),
            "GET /v1/status/leader has no description",
        ),
        (
            format!("{leader}/get/responses/400/$ref"),
            json!("#/components/responses/Nosuch"),
            "#/components/responses/Nosuch is not defined",
        ),
        (
            "/components/schemas/Node/properties/Address/description".to_owned(),
            json!(""),
            "Node.Address has no description",
        ),
    ] {
        let mut broken = document.clone();
        *broken.pointer_mut(&pointer).unwrap() = replacement;
        let mistakes = checks::mistakes(&broken);
        assert!(
            mistakes.iter().any(|mistake| mistake == expected),
            "{expected}: {mistakes:?}"
        );
    }
}

#[tokio::test]
async fn the_agent_serves_the_document_without_a_token() {
    let api = api(r#"acl { enabled = true, default_policy = "deny" }"#);
    let reply = send(&api, Method::GET, "/v1/openapi.json", b"").await;
    assert_eq!(reply.status, StatusCode::OK);
    assert_eq!(reply.headers[CONTENT_TYPE], "application/json");
    assert!(reply.body.len() <= DOCUMENT_BYTES_MAX);

    let document: Value = serde_json::from_slice(&reply.body).unwrap();
    assert_eq!(document["openapi"], "3.1.0");
}
