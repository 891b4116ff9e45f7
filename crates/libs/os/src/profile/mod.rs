//! Profiles what this process and its threads spend their time on. Only the Linux implementation
//! reports functions and threads. The portable one measures the process as a whole.

#[cfg(linux_forms)]
mod linux;
#[cfg(any(test, not(linux_forms)))]
mod portable;

#[cfg(linux_forms)]
pub use self::linux::{Sampler, running_ns, waiting_places};
#[cfg(not(linux_forms))]
pub use self::portable::{Sampler, running_ns, waiting_places};

/// The name of a function, which many samples share.
pub type Name = std::sync::Arc<str>;
