//! The methods `Operator.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
