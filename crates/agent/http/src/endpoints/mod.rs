//! The handlers, by noun. A new endpoint is a function here, and a row in `routes.rs`.

pub mod acl;
pub mod agent;
pub mod catalog;
pub mod convert;
pub mod coordinate;
pub mod event;
pub mod feed;
pub mod health;
pub mod internal;
pub mod kv;
pub mod list;
pub mod mesh;
pub mod node;
pub mod operator;
pub mod prepared_query;
pub mod session;
pub mod status;
pub mod txn;
pub mod unsupported;
