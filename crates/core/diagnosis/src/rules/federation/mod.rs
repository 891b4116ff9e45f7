//! The problems of other datacenters, and of the data that this one copies from them.

pub(super) mod conflicts;
pub(super) mod copies;
pub(super) mod datacenters;
