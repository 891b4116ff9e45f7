//! How `why service`, `why connection` and `why url` show what really happens: the requests of the
//! last minute, and the steps of a probe. This crate does not define any command itself.

#![forbid(unsafe_code)]

mod missing_service;
mod outage;
mod probe;
mod requests;

pub use self::missing_service::describe_last_instance;
pub use self::outage::notice_missing_leader;
pub use self::probe::{describe_failed_step, format_probe};
pub use self::requests::{RecentRequests, format_requests};

/// The exit code of a `why` command whose probe has failed, or that sees real requests fail.
pub const EXIT_FAILING: u8 = 2;
