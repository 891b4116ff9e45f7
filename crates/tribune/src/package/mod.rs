//! Support for packaging: shell completions and manual pages, which are generated from the table of
//! commands, and the entry point and init process of the container image.

pub(crate) mod completion;
pub(crate) mod container;
pub(crate) mod init;
pub(crate) mod manual;
