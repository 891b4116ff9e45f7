//! What changes in the head of a request, and in that of its response.

pub mod forwarded;
pub mod headers;
pub mod hops;
pub mod prepare;
