//! The methods `AutoEncrypt.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
