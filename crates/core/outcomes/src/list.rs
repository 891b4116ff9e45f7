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

    /// Removes the requests for services in other datacenters, which only share their names with
    /// the services in this catalog.
    pub fn remove_other_datacenters(&mut self) {
        for known in &mut self.reports {
            let activities = &mut Arc::make_mut(&mut known.report).activities;
            activities.retain(|row| {
                row.activity.service.is_empty() || row.activity.datacenter.is_empty()
            });
        }
    }

    /// # Errors
    /// If the bytes are not such a list in JSON.
    pub fn from_json(json: &[u8]) -> serde_json::Result<ActivityList> {
        serde_json::from_slice(json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_a_service_in_another_datacenter_are_left_out() {
        let json = r#"{"Reports": [{"AgeMs": 0, "IsSilent": false, "Report": {"Activities": [
            {"Activity": {"Part": "dns", "Service": "web"}},
            {"Activity": {"Part": "mesh-calls", "Service": "web", "Datacenter": "west"}},
            {"Activity": {"Part": "dns", "Datacenter": "west"}}]}}]}"#;
        let mut list = ActivityList::from_json(json.as_bytes()).unwrap();
        list.remove_other_datacenters();

        let rows = list.reports[0].report.activities.iter();
        let kept: Vec<_> = rows
            .map(|row| (&*row.activity.service, &*row.activity.datacenter))
            .collect();
        // The link to another datacenter is not a service, and stays.
        assert_eq!(kept, [("web", ""), ("", "west")]);
    }
}
