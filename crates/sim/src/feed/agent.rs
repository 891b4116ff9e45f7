//! A client agent with the shipped views, and the rules for what it answers.

use std::collections::BTreeMap;
use std::time::Duration;

use tribune_agent_core::views::keepers::holders;
use tribune_agent_core::views::{Found, StreamId, Views};
use tribune_state::feed::{FeedTopic, Scope};
use tribune_state::{Caller, Index, Rights, ServiceName};

use super::history::{History, bytes};
use crate::violation::{RuleResult, Violation, hold};

#[derive(Default)]
pub struct Agent {
    pub name: String,
    pub views: Views,
    /// The number and the token of each stream that a server has.
    pub streams: BTreeMap<StreamId, Option<(u64, Caller)>>,
    /// None while it has no connection.
    pub server: Option<usize>,
    /// Messages on its connection keep their order.
    pub last_arrival: Duration,
    /// The keepers that it takes for living.
    pub keepers: Vec<String>,
    /// The last position of each view that still exists.
    pub positions: BTreeMap<(FeedTopic, Option<Scope>), Index>,
}

impl Agent {
    pub fn check_view(
        &mut self,
        history: &History,
        topic: &FeedTopic,
        caller: &Caller,
        found: &Found,
    ) -> RuleResult {
        let (position, query) = (found.content.position, topic.query());
        let before = self.positions.insert((topic.clone(), position.scope), position.index);
        hold("views never go back", before <= Some(position.index), || {
            format!("{topic:?} was at {before:?}")
        })?;
        // The agent may not know yet that the token has other rights, but it had these.
        let all_rights = (1..=history.newest().0).rev().map(|it| history.rights(Index(it), caller));
        let mut all_rights =
            all_rights.filter(|it| Some(it.fingerprint()) == position.scope.map(|it| it.rights));
        let Some(rights) = all_rights.next() else {
            return hold("a view belongs to its rights", false, || format!("{position:?}"));
        };
        let truth = history.state(position.index).answer(&query, &rights);
        let own = found.content.rows.answer(&query);
        let is_same = own.is_some_and(|body| bytes(&body) == bytes(&truth.body))
            && (truth.index, truth.is_filtered)
                == (found.content.index.index, found.content.index.is_filtered);
        hold("a view is the state at its index", is_same, || format!("{found:?} for {truth:?}"))
    }

    /// True if it has answered.
    pub fn check_keeper(
        &self,
        history: &History,
        service: &ServiceName,
    ) -> Result<bool, Violation> {
        let keepers = || self.keepers.iter().map(String::as_str);
        let Some(sealed) = self.views.hand_out(service, &self.name, keepers()) else {
            return Ok(false);
        };
        let has_place = holders(service, keepers()).contains(&self.name.as_str());
        hold("a keeper answers only in its place", has_place, || {
            format!("{} for {service}", self.name)
        })?;
        let query = FeedTopic::Service(service.clone()).query();
        let truth = history.state(sealed.seal.index).body(&query, &Rights::All);
        let is_true = sealed.seal.covers(service, &Vec::from(sealed.rows.clone()))
            && sealed.rows.answer(&query).is_some_and(|body| bytes(&body) == bytes(&truth));
        hold("a keeper has a committed state", is_true, || format!("{sealed:?}")).map(|()| true)
    }
}
