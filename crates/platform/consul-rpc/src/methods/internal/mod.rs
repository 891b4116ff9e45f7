//! The methods `Internal.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
