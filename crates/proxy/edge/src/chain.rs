//! The steps that a request or a connection passes: first its listener's, and then its route's.

use std::sync::Arc;

use tribune_balancer::proxy::Refusal;
use tribune_routes::model::Route;
use tribune_routes::table::{Entry, Table};

use crate::middlewares::PlannedStep;
use crate::plan::Plan;

#[derive(Clone)]
pub(crate) struct Chain {
    /// The entry that holds the listener's middlewares, if it has any.
    listener: Option<Arc<Entry>>,
    pub route: Arc<Entry>,
}

/// One step of a [`Chain`].
pub(crate) struct ChainStep<'a> {
    pub planned: &'a PlannedStep,
    /// The route that has this step, or the stand-in route that has the listener's middlewares.
    pub owner: &'a Route,
    /// The index of the step in `owner.steps`.
    pub position: usize,
}

impl Chain {
    /// Returns the chain for traffic that arrives at the named listener, and takes `route`.
    pub fn new(table: &Table, listener: &str, route: &Arc<Entry>) -> Chain {
        Chain {
            listener: table.listener_middlewares(listener).cloned(),
            route: route.clone(),
        }
    }

    /// Returns the step at `index`, counting the listener's steps first, or `None` after the last.
    ///
    /// # Errors
    /// See [`Plan::of`].
    pub fn step(&self, index: usize) -> Result<Option<ChainStep<'_>>, Refusal> {
        let mut position = index;
        for entry in self.entries() {
            if position < entry.route.steps.len() {
                let planned = Plan::of(entry)?.steps.get(position);
                return Ok(planned.map(|planned| ChainStep {
                    planned,
                    owner: &entry.route,
                    position,
                }));
            }
            position -= entry.route.steps.len();
        }
        Ok(None)
    }

    /// Returns the entries whose steps form the chain, in order.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.listener.iter().chain([&self.route])
    }
}
