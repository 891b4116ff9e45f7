//! The methods `ACL.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
