//! The methods `Catalog.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
