//! Methods with arguments that no agent sends.

use serde_json::{Value, json};
use tribune_consul_rpc::method_names;

use crate::recordings;
use crate::server::TestServer;

/// Each recorded request is sent once for each of its fields, with another value there.
#[tokio::test]
async fn no_value_in_any_field_stops_the_server() {
    let server = TestServer::start("").await;
    let odd = [
        json!(null),
        json!(-1),
        json!(u64::MAX),
        json!("\0/../%"),
        json!([null]),
        json!({}),
    ];
    let mut odd = odd.iter().cycle();
    for recording in recordings::all() {
        for pointer in pointers(&recording.arguments, "") {
            let mut arguments = recording.arguments.clone();
            *arguments.pointer_mut(&pointer).unwrap() = odd.next().unwrap().clone();
            // Only a wait could take long.
            if pointer != "/MinQueryIndex" {
                let _ = server.call_encoded(&recording.method, &arguments).await;
            }
        }
    }
    for method in method_names() {
        let _ = server.call_encoded(method, &json!({})).await;
    }
    assert_eq!(server.http("PUT /v1/kv/alive", "1").await, true);
}

#[test]
fn no_two_methods_have_one_name() {
    let mut names: Vec<&str> = method_names().collect();
    names.sort_unstable();
    assert_eq!(names.windows(2).find(|pair| pair[0] == pair[1]), None);
}

fn pointers(value: &Value, path: &str) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| (name.clone(), field))
            .collect(),
        Value::Array(items) => items
            .first()
            .map(|item| ("0".into(), item))
            .into_iter()
            .collect(),
        _ => Vec::new(),
    };
    let below = children
        .into_iter()
        .flat_map(|(name, child)| pointers(child, &format!("{path}/{name}")));
    below.chain([path.to_owned()]).collect()
}
