//! The requests to the CA. `instant-acme` signs and encodes them.

pub(crate) mod account;
pub(crate) mod order;
mod renewal_info;
mod transport;

pub(crate) use self::renewal_info::renewal_window;
pub(crate) use self::transport::Transport;
