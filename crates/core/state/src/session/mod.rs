//! Sessions: they hold the locks of keys, and end with their node, with a check or with their TTL.
//!
//! Source: Consul 2.1 documentation of sessions; transcripts session/*.

mod at_risk;
mod deletions;
mod read;
mod rows;
mod saved_delays;
mod write;

pub use self::at_risk::{Risk, at_risk};
pub use self::deletions::{EndCause, SessionDeletion};
pub(crate) use self::deletions::{RecentDeletions, deleted_with_sessions};
pub use self::read::SessionQuery;
pub(crate) use self::read::answer;
pub use self::rows::{Behavior, SessionRow, SessionTables};
pub(crate) use self::saved_delays::SavedDelay;
pub use self::write::{LOCK_DELAY_NS_MAX, SessionCommand, SessionCreate};
pub(crate) use self::write::{apply, begun, end_for_check, end_for_node, ended};
