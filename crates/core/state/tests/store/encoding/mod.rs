//! The bytes that servers write to disk and send to each other. Other versions read them too.

mod commands;
mod format1;
mod outcomes;
mod queries;
mod shape;
