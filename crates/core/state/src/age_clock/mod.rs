//! Measures how old the rows of the cluster are. The difference between two dates is not a reliable
//! age, because either may come from a wrong clock. So the cluster counts the time that it has run,
//! and nothing is removed for its age before that much time has been counted.
//!
//! The count grows by the difference between the stamps of two consecutive entries, unless an entry
//! without a command lies between them. Every term starts with such an entry, and a leader writes
//! one when its clock has jumped.
//! Invariant: an age is never overestimated. The time without a leader does not count.

mod clock;
mod due;
mod tokens;

pub use self::clock::AgeClock;
pub(crate) use self::clock::RowAges;
pub use self::due::has_removable_tokens;
pub(crate) use self::tokens::{expired_conflicting_tokens, removable_tokens};
