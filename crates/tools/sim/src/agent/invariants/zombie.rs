//! A removed service does not return until a client registers it again: not in the published state,
//! not after a restart, and not in the catalog.

use tribune_sorted::SortedMap;

use super::{RuleResult, Violation, hold};
use crate::agent::model::PublishedRows;

const RULE: &str = "a removed service stays removed";

/// The removed services.
#[derive(Debug, Default)]
pub struct Zombies {
    /// Services whose removal was answered or saved.
    gone: SortedMap<String, RemovedService>,
    /// Services that the agent has removed itself and whose removal is not saved yet.
    removed: SortedMap<String, u64>,
}

#[derive(Clone, Copy, Debug)]
struct RemovedService {
    /// True if the catalog certainly contains the removal.
    has_catalog_removal: bool,
    /// The agent's writes after this number were sent after the removal.
    write: u64,
}

/// The agent publishes a service or check that is not registered.
pub fn shown(id: &str) -> Violation {
    Violation {
        rule: RULE,
        what: format!("{id} is published, but not registered"),
    }
}

impl Zombies {
    /// A service is registered.
    pub fn registers(&mut self, id: &str) {
        self.gone.remove(id);
        self.removed.remove(id);
    }

    /// A removal was answered. `write` is the number of the agent's last write.
    pub fn answered(&mut self, id: &str, has_catalog_removal: bool, write: u64) {
        self.removed.remove(id);
        self.gone.insert(
            id.to_owned(),
            RemovedService {
                has_catalog_removal,
                write,
            },
        );
    }

    /// The agent has removed a service itself.
    pub fn removed(&mut self, id: &str, seq: u64) {
        self.removed.insert(id.to_owned(), seq);
    }

    /// The changes up to `seq` are saved.
    pub fn saved(&mut self, seq: u64, write: u64) {
        let saved: Vec<String> = self
            .removed
            .iter()
            .filter(|(_, at)| **at <= seq)
            .map(|(id, _)| id.clone())
            .collect();
        for id in saved {
            self.removed.remove(&id);
            self.gone.insert(
                id,
                RemovedService {
                    has_catalog_removal: false,
                    write,
                },
            );
        }
    }

    /// Checks the restored services.
    pub fn restarted(&mut self, now: &PublishedRows<'_>) -> RuleResult {
        // Removals that were not saved may be lost.
        self.removed.clear();
        match self.gone.keys().find(|id| now.services.contains_key(*id)) {
            Some(id) => Err(shown(id)),
            None => Ok(()),
        }
    }

    /// A write of the agent was applied. `came` contains the services that it added.
    pub fn written(&self, write: u64, came: &[String]) -> RuleResult {
        let back = came.iter().find(|id| {
            self.gone
                .get(*id)
                .is_some_and(|gone| gone.has_catalog_removal || write > gone.write)
        });
        hold(RULE, back.is_none(), || {
            format!(
                "{back:?} comes back to the catalog with write {write}: {:?}",
                self.gone
            )
        })
    }
}
