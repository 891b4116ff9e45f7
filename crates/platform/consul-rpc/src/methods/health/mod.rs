//! The methods `Health.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
