//! The methods `PreparedQuery.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
