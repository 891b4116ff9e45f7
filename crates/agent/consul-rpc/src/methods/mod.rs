//! The RPC methods, grouped by the data that they work on. Each module has its own table.

mod acl;
mod auto_encrypt;
mod catalog;
mod config_entry;
mod connect_ca;
mod coordinate;
mod discovery_chain;
mod event;
mod gateway;
mod health;
mod intention;
mod internal;
mod kv;
mod operator;
mod prepared_query;
mod session;
mod status;
mod txn;

use crate::table::Method;

pub(crate) static TABLES: &[&[Method]] = &[
    acl::METHODS,
    auto_encrypt::METHODS,
    catalog::METHODS,
    config_entry::METHODS,
    connect_ca::METHODS,
    coordinate::METHODS,
    discovery_chain::METHODS,
    event::METHODS,
    gateway::METHODS,
    health::METHODS,
    intention::METHODS,
    internal::METHODS,
    kv::METHODS,
    operator::METHODS,
    prepared_query::METHODS,
    session::METHODS,
    status::METHODS,
    txn::METHODS,
];
