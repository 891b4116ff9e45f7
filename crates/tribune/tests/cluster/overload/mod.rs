//! Requests that are invalid or costly must not harm an agent or its other clients.

pub mod bad_requests;
mod costly_requests;
