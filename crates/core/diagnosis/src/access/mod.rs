//! Access control: which facts the viewer of a diagnosis may see.

mod viewer;
mod visible_reports;

pub(crate) use self::viewer::CallEnds;
pub use self::viewer::{Audience, Viewer};
pub use self::visible_reports::visible_reports;
