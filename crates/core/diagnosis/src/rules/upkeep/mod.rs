//! What an operator must attend to before it does harm.

pub(super) mod backups;
pub(super) mod certificates;
pub(super) mod releases;
