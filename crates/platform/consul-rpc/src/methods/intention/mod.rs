//! The methods `Intention.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
