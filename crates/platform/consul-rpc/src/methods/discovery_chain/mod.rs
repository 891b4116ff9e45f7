//! The methods `DiscoveryChain.*`.

use crate::table::Method;

pub(super) static METHODS: &[Method] = &[];
