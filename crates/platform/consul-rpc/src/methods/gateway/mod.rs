//! The methods that gateways need.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
