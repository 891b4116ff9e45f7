//! The memory that the request heads of one connection reserve.

use std::sync::Arc;

use tribune_http_server::memory::{MemoryBudget, Transfer};
use tribune_http_server::stream::{HEAD_BYTES_FREE, HEADS_BYTES_MAX, Heads};

#[test]
fn short_heads_of_one_connection_are_not_added_up() {
    let budget = MemoryBudget::new(HEADS_BYTES_MAX);
    let mut heads = Heads::new(budget.clone(), 128 << 10);
    let transfer = Arc::new(Transfer::new([127, 0, 0, 1].into()));
    for _ in 0..10 {
        heads.take(HEAD_BYTES_FREE, &transfer).unwrap();
        assert!(budget.is_unused());
        transfer.request_begins();
        transfer.request_ends();
    }
    heads.take(HEAD_BYTES_FREE, &transfer).unwrap();
    heads.take(1, &transfer).unwrap();
    assert!(!budget.is_unused());
}
