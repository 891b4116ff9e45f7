//! The method that fires an event.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
