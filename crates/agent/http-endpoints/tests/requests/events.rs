//! Which events an agent keeps, and the index of their list.

use hyper::Method;
use tribune_api::event::UserEvent;

use super::memory::{api, ask, send};

#[tokio::test]
async fn the_index_of_a_list_is_derived_from_its_newest_id() {
    let api = api("");
    let reply = send(&api, Method::GET, "/v1/event/list", b"").await;
    assert_eq!(reply.headers["x-consul-index"], "1");
    let id = "00000000-0000-0003-0000-000000000005";
    api.events.push(UserEvent {
        id: id.into(),
        ..UserEvent::default()
    });
    let reply = send(&api, Method::GET, "/v1/event/list", b"").await;
    assert_eq!(reply.headers["x-consul-index"], (3_u64 ^ 5).to_string());
}

#[tokio::test]
async fn filters_choose_by_node_service_and_tag() {
    let api = api("");
    let web = r#"{"Node":"node1","Address":"127.0.0.1","Service":{"Service":"web","Tags":["v1"]}}"#;
    assert_eq!(ask(&api, "PUT /v1/catalog/register", web).await.0, 200);
    for (node, name, tag, expected) in [
        ("", "", "", true),
        ("node", "", "", true),
        ("^x$", "", "", false),
        ("", "w.b", "", true),
        ("", "db", "", false),
        ("", "web", "v1", true),
        ("", "web", "v2", false),
    ] {
        let before = api.events.list("").len();
        let request = format!("PUT /v1/event/fire/deploy?node={node}&service={name}&tag={tag}");
        assert_eq!(ask(&api, &request, "").await.0, 200, "{request}");
        assert_eq!(api.events.list("").len() > before, expected, "{request}");
    }
    let text = "Invalid node filter: error parsing regexp: missing closing ): `(`";
    assert_eq!(
        ask(&api, "PUT /v1/event/fire/deploy?node=(", "").await,
        (500, text.to_owned())
    );
    let (status, text) = ask(&api, r"PUT /v1/event/fire/deploy?node=(\pL{20}){20}", "").await;
    assert_eq!(status, 400, "{text}");
}
