//! What packages need from the program: completions and manual pages, written from the table of
//! commands, and the entry point of the container image.

pub(crate) mod completion;
pub(crate) mod container;
pub(crate) mod init;
pub(crate) mod manual;
