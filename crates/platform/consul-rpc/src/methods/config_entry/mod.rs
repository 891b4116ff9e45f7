//! The methods `ConfigEntry.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
