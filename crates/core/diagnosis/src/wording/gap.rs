//! The sentence that says what was not checked, and why.

use crate::report::{Area, GapSubject, UncheckedReason};

pub(crate) fn gap(areas: &[Area], reason: UncheckedReason, subject: GapSubject<'_>) -> String {
    let detail = subject.detail();
    let why = match reason {
        UncheckedReason::Permission => match subject {
            GapSubject::Permission(resource) if resource.has_names() => {
                format!("the token lacks {detail} for some or all names")
            }
            _ => format!("the token lacks {detail}"),
        },
        UncheckedReason::Blocked => "this agent's block_endpoints hides them".to_owned(),
        UncheckedReason::NoServers => "no server answers".to_owned(),
        UncheckedReason::NoLeader => "there is no leader".to_owned(),
        UncheckedReason::LeaderSilent => "the leader does not answer".to_owned(),
        UncheckedReason::OldServers => "a server runs an older release; upgrade it".to_owned(),
        UncheckedReason::ServerBehind => "the server that answers lacks recent changes".to_owned(),
        UncheckedReason::NotAsked => format!("{detail} has not been asked yet"),
        UncheckedReason::NotReported => format!("Envoy (on {detail}) does not report its calls"),
        UncheckedReason::TooManyFailures => "there are too many failures to report".to_owned(),
        UncheckedReason::ReportsRefused => {
            format!("a load balancer on {detail} may not report its failures; its log says why")
        }
        UncheckedReason::Other => String::new(),
    };
    if subject == GapSubject::Reports {
        return format!("the reports of agents and balancers: {why}");
    }
    if areas == Area::ALL {
        return format!("everything: {why}");
    }
    let names: Vec<String> = areas.iter().map(|area| area.name()).collect();
    format!("{}: {why}", names.join(", "))
}
