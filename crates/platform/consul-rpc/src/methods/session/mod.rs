//! The methods `Session.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
