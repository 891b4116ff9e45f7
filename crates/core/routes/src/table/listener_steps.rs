//! The steps of a listener's `middlewares`, which run before the steps of each of its routes.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use crate::model::{AddressSource, Step};
use crate::settings::Settings;

/// The steps of one listener. A table keeps the same object for as long as the steps do not change,
/// so the proxy can attach counters and compiled state to it.
#[derive(Debug)]
pub struct ListenerSteps {
    pub listener: String,
    pub steps: Vec<Step>,
    state: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl ListenerSteps {
    /// Returns the steps of all listeners for new settings. Unchanged ones are taken from `old`.
    pub(super) fn update(
        old: &[Arc<ListenerSteps>],
        settings: &Settings,
    ) -> Vec<Arc<ListenerSteps>> {
        let mut wanted = settings.listener_middlewares.clone();
        // A reload can remove a protected listener while it has open connections. Their requests
        // must not reach the routes unchecked, so an empty allow list refuses them all.
        for earlier in old {
            let mut listeners = settings.listeners.iter();
            let still_exists = listeners.any(|listener| listener.name == earlier.listener);
            if !still_exists && earlier.steps.iter().any(Step::protects) {
                let refuse_all = Step::Allow(Vec::new(), AddressSource::Client);
                wanted.insert(earlier.listener.clone(), vec![refuse_all]);
            }
        }

        let mut all = Vec::new();
        for (listener, steps) in wanted {
            let is_same =
                |own: &&Arc<ListenerSteps>| own.listener == listener && own.steps == steps;
            all.push(old.iter().find(is_same).cloned().unwrap_or_else(|| {
                let state = OnceLock::new();
                Arc::new(ListenerSteps {
                    listener,
                    steps,
                    state,
                })
            }));
        }
        all
    }

    /// Keeps the proxy's own state for these steps. `make` is called only the first time.
    pub fn attach<T: Any + Send + Sync>(&self, make: impl FnOnce() -> T) {
        self.state.get_or_init(|| Box::new(make()));
    }

    pub fn attached<T: Any>(&self) -> Option<&T> {
        self.state.get()?.downcast_ref()
    }
}
