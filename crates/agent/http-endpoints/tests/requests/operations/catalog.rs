//! How a registration becomes a command of the catalog.

use tribune_api::decode::{Unknown, decode};
use tribune_api::messages;
use tribune_http_api::HttpError;
use tribune_operations::catalog::to_register;

fn refused(body: &str) -> Option<HttpError> {
    to_register(decode(body.as_bytes(), Unknown::Refuse).unwrap(), "dc1").err()
}

#[test]
fn invalid_registrations_have_the_texts_of_consul() {
    for (body, text) in [
        (r#"{"Node":"x"}"#, messages::MUST_PROVIDE_ADDRESS),
        (r#"{"Address":"127.0.0.1"}"#, messages::MUST_PROVIDE_NODE),
        (
            r#"{"Node":"x","Address":"a","ID":"zzz"}"#,
            messages::BAD_NODE_ID_LENGTH,
        ),
        (
            r#"{"Node":"x","Address":"a","Service":{"ID":"a"}}"#,
            messages::MUST_PROVIDE_SERVICE_NAME,
        ),
    ] {
        assert_eq!(refused(body), Some(HttpError::rejected(text)), "{body}");
    }
    assert_eq!(refused(r#"{"Node":"x","SkipNodeUpdate":true}"#), None);
}

#[test]
fn one_check_and_several_are_registered_together() {
    let body = r#"{"Node":"x","Address":"a","Check":{"Name":"c"},"Checks":[{"Name":"d"}]}"#;
    let found = to_register(decode(body.as_bytes(), Unknown::Refuse).unwrap(), "dc1").unwrap();
    let names: Vec<_> = found
        .checks
        .iter()
        .map(|check| check.name.as_str())
        .collect();
    assert_eq!(names, ["d", "c"]);
}
