//! The ids of sessions.

use tribune_operations::session::parse_id;

#[test]
fn only_hyphenated_ids_are_valid() {
    assert!(parse_id("00000000-0000-0000-0000-000000000001").is_some());
    for text in ["notauuid", "", "00000000000000000000000000000001"] {
        assert!(parse_id(text).is_none(), "{text}");
    }
}
