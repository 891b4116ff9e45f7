//! The methods `Coordinate.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
