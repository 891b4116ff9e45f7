//! Who may mute a problem, and list the mutes.

use super::*;

const MUTE: &str = "/v1/status/mute?id=node-lost";
const LIST: &str = "/v1/status/mutes";

#[test]
fn a_mute_needs_an_operator_and_records_the_token() {
    let (_agent, root) = closed("");
    let request = json!({ "Reason": "known", "Duration": "1h" });

    let outsider = root.grant(r#"service_prefix "" { policy = "write" }"#);
    assert_eq!(outsider.get(LIST).status, 403);

    let reader = root.grant(r#"operator = "read""#);
    assert_eq!(reader.put(MUTE, &request), 403);

    let writer = root.grant(r#"operator = "write""#);
    let mute = writer.write(MUTE, &request);
    assert_eq!(mute["By"], writer.accessor());
    assert_eq!(reader.send("DELETE", MUTE, "").status, 403);
    assert_eq!(parsed(&reader.get(LIST)), json!([mute]));

    assert_eq!(parsed(&writer.send("DELETE", MUTE, "")), true);
    assert_eq!(parsed(&reader.get(LIST)), json!([]));
}

#[test]
fn a_mute_that_could_have_no_effect_is_refused() {
    let (_agent, root) = closed("");
    let good = json!({ "Reason": "known", "Duration": "1h" });
    for query in [
        "",
        "?id=web",
        "?id=node-lost/",
        "?id=no-servers",
        "?id=node-lost&node=c1",
    ] {
        let status = root.put(&format!("/v1/status/mute{query}"), &good);
        assert_eq!(status, 400, "{query}");
    }
    for bad in [
        json!({ "Duration": "1h" }),
        json!({ "Reason": "known" }),
        json!({ "Reason": "known", "Duration": "-1h" }),
        json!({ "Reason": "known", "Duration": "721h" }),
        json!({ "Reason": "known", "Duration": "1h", "Until": "2030-01-01T00:00:00Z" }),
    ] {
        assert_eq!(root.put(MUTE, &bad), 400, "{bad}");
    }
    assert_eq!(parsed(&root.get(LIST)), json!([]));
}
