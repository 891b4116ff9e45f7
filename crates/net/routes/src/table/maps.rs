//! The maps of the table. A clone shares their structure, and a change copies only what it touches.

use std::hash::BuildHasherDefault;

use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
pub(super) use imbl::{OrdMap, OrdSet};

/// It has no random state.
pub type FixedHashMap<K, V, H> = GenericHashMap<K, V, BuildHasherDefault<H>, DefaultSharedPtr>;
