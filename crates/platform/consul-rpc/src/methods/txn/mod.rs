//! The methods `Txn.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
