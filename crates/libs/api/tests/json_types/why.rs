//! How the reasons why an instance gets no traffic are written and read.

use tribune_api::json::{Layout, to_json};
use tribune_api::why::Reason;

#[test]
fn reasons_serialise_with_their_type_and_fields() {
    let reasons = [
        Reason::NodeMaintenance {
            notes: "disk".into(),
        },
        Reason::ServiceCheck {
            check_id: "c".into(),
            status: "critical".into(),
        },
        Reason::MissingTag { tag: "v2".into() },
        Reason::NotForDns {
            why: "its name has a dot".into(),
        },
        Reason::NotInCatalog,
    ];
    let expected = concat!(
        r#"[{"Kind":"node-maintenance","Notes":"disk"},"#,
        r#"{"Kind":"service-check","CheckID":"c","Status":"critical"},"#,
        r#"{"Kind":"missing-tag","Tag":"v2"},"#,
        r#"{"Kind":"not-for-dns","Why":"its name has a dot"},{"Kind":"not-in-catalog"}]"#
    );
    let text = to_json(&reasons, Layout::Compact);
    assert_eq!(String::from_utf8_lossy(&text), expected);
    let read: Vec<Reason> = serde_json::from_slice(&text).unwrap();
    assert_eq!(read, reasons);
}
