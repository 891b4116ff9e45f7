//! The result of a search, which all providers share.

use std::collections::BTreeSet;

/// IP addresses, each with or without a port.
pub type Addresses = BTreeSet<String>;
