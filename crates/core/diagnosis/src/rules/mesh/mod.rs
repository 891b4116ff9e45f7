//! The problems of the service mesh. Failing checks of sidecars are in `catalog`.

pub(super) mod calls;
pub(super) mod denials;
pub(super) mod proxies;
mod proxy_fault;
pub(super) mod proxy_notes;
