//! Sessions, which hold the locks on keys. A session ends when its node is removed, when one of its
//! checks fails or is removed, or when its TTL expires.
//!
//! Source: Consul 2.1 documentation of sessions; transcripts session/*.

mod at_risk;
mod deletions;
mod read;
mod rows;
mod saved_delays;
mod write;

pub use self::at_risk::{SessionRisk, at_risk};
pub use self::deletions::{EndCause, SessionDeletion};
pub(crate) use self::deletions::{RecentDeletions, deleted_with_sessions};
pub use self::read::SessionQuery;
pub(crate) use self::read::answer;
pub use self::rows::{Behavior, SessionRow, SessionTables};
pub(crate) use self::saved_delays::SavedDelay;
pub use self::write::{LOCK_DELAY_NS_MAX, SessionCommand, SessionCreate};
pub(crate) use self::write::{apply, begun, end_for_check, end_for_node, ended};
