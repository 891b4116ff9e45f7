//! The methods `ConnectCA.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
