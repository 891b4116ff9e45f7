//! The order in which the fields of nodes and services are checked.

use tribune_api::decode::{Unknown, decode};
use tribune_api::messages;
use tribune_operations::validation::{check_node, check_service};

#[test]
fn the_name_of_a_node_is_checked_before_its_id() {
    for (name, id, expected) in [
        ("", "short", Some(messages::MUST_PROVIDE_NODE)),
        ("n", "short", Some(messages::BAD_NODE_ID_LENGTH)),
        (
            "n",
            "1111111112222-3333-4444-555555555555",
            Some(messages::BAD_NODE_ID_FORMAT),
        ),
        ("n", "11111111-2222-3333-4444-555555555555", None),
        ("n", "", None),
    ] {
        let text = check_node(name, id).err().map(|error| error.to_string());
        assert_eq!(text.as_deref(), expected, "{name:?} {id:?}");
    }
}

/// Source: recordings random/catalog1 to catalog10, random/dns6.
#[test]
fn the_kind_of_a_service_is_checked_before_its_name_and_address() {
    let both = [
        messages::PROXY_NEEDS_PORT,
        messages::PROXY_NEEDS_DESTINATION,
    ];
    let both = messages::errors(&both.map(str::to_owned));
    let one = |text: &str| messages::one_error(text);
    let gateway = one("Port must be non-zero for a mesh-gateway");
    let native = one("Port or SocketPath must be set for a Connect native service.");
    for (body, expected) in [
        (r#"{"ID":"a b","Kind":"connect-proxy"}"#, both.as_str()),
        (
            r#"{"Service":"x","Kind":"mesh-gateway","Address":"::"}"#,
            gateway.as_str(),
        ),
        (
            r#"{"Service":"x","Connect":{"Native":true}}"#,
            native.as_str(),
        ),
        (
            r#"{"ID":"w/1","Address":"0.0.0.0"}"#,
            messages::MUST_PROVIDE_SERVICE_NAME,
        ),
        (
            r#"{"Kind":"mesh-gateway","Port":1}"#,
            "Must provide service name (Service.Service)",
        ),
        (
            r#"{"Service":"x","Address":"0.0.0.0"}"#,
            "Invalid service address",
        ),
        (r#"{"Service":"x","Kind":"odd","Port":-1}"#, ""),
    ] {
        let service = decode(body.as_bytes(), Unknown::Refuse).unwrap();
        let text = check_service(&service).err().map(|error| error.to_string());
        assert_eq!(text.unwrap_or_default(), expected, "{body}");
    }
}
