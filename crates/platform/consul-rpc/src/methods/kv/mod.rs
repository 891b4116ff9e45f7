//! The methods `KVS.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
