//! The response of `/v1/status/activity`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::board::KnownReport;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ActivityList {
    pub reports: Vec<KnownReport>,
    /// False if the reports of other agents and balancers may be missing or out of date, for
    /// example because no server has answered.
    pub is_complete: bool,
}

impl ActivityList {
    /// Removes the activities of all other services, and the reports that have none left.
    pub fn keep_service(&mut self, service: &str) {
        self.reports.retain_mut(|known| {
            let activities = &mut Arc::make_mut(&mut known.report).activities;
            activities.retain(|row| row.activity.service.eq_ignore_ascii_case(service));
            !activities.is_empty()
        });
    }

    /// # Errors
    /// If the bytes are not such a list in JSON.
    pub fn from_json(json: &[u8]) -> serde_json::Result<ActivityList> {
        serde_json::from_slice(json)
    }
}
