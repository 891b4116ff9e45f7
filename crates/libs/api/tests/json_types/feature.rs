//! The list of feature gates.

use tribune_api::operator::feature::{GATES, is_known};

#[test]
fn gates_are_sorted_by_name() {
    assert!(GATES.is_sorted());
    assert!(is_known("consul-ai") && !is_known("Consul-AI"));
}
