//! The sentence that says what was not checked, and why.

use crate::report::{Area, Unchecked, UncheckedReason};

pub(crate) fn gap(areas: &[Area], reason: UncheckedReason, detail: &str) -> String {
    let why = match reason {
        UncheckedReason::Permission if detail.starts_with("operator") => {
            format!("the token lacks {detail}")
        }
        UncheckedReason::Permission => format!("the token lacks {detail} for some or all names"),
        UncheckedReason::Blocked => "this agent's block_endpoints hides them".to_owned(),
        UncheckedReason::NoServers => "no server answers".to_owned(),
        UncheckedReason::NoLeader => "there is no leader".to_owned(),
        UncheckedReason::LeaderSilent => "the leader does not answer".to_owned(),
        UncheckedReason::OldServers => "a server runs an older release; upgrade it".to_owned(),
        UncheckedReason::ServerBehind => "the server that answers lacks recent changes".to_owned(),
        UncheckedReason::NotAsked => format!("{detail} has not been asked yet"),
        UncheckedReason::NotReported => format!("Envoy reports none, and runs on {detail}"),
        UncheckedReason::TooManyFailures => "there is no room for all failures".to_owned(),
        UncheckedReason::Other => String::new(),
    };
    let is_about_reports = detail == Unchecked::REPORTS
        && !matches!(
            reason,
            UncheckedReason::NotAsked | UncheckedReason::NotReported
        );
    if is_about_reports {
        return format!("the reports of agents and balancers: {why}");
    }
    if areas == Area::ALL {
        return format!("everything: {why}");
    }
    let names: Vec<String> = areas.iter().map(|area| area.name()).collect();
    format!("{}: {why}", names.join(", "))
}
