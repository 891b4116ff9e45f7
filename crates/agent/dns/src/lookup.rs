//! Decides who answers a question: the agent, a recursor, or nobody until servers were asked.

use tracing::debug;
use tribune_sorted::SortedSet;

use super::finder::{Finder, Findings};
use super::question::{Lookup, local_name};
use super::record_sets::Basis;
use super::request::Request;
use super::wire::{
    CLASS_ANY, CLASS_IN, Code, Name, Reply, TYPE_AXFR, TYPE_IXFR, TYPE_NS, TYPE_SOA,
};
use super::{Shuffler, Source, all_datacenters};
use crate::server_answers::Need;

/// Who answers a request.
pub enum Found {
    /// The agent.
    Reply(Reply),
    /// The agent, with one answer for each instance of a service and nothing else.
    Instances(Reply, Basis),
    /// A recursor; for the agent's own answer, if that ends in an alias for this name outside the
    /// domain.
    Forward(Option<(Reply, Name)>),
    /// Nobody yet: the agent must first ask servers.
    Missing {
        needs: SortedSet<Need>,
        is_optional: bool,
    },
}

/// Looks a request up.
pub fn find(request: &Request, source: &Source, shuffler: &mut Shuffler) -> Found {
    let local = local_name(&request.name, &source.config);
    let is_transfer = [TYPE_AXFR, TYPE_IXFR].contains(&request.qtype);
    let has_recursors = !source.config.network.recursors.is_empty();
    if ![CLASS_IN, CLASS_ANY].contains(&request.class) {
        return Found::Reply(refused());
    }
    let Some(local) = local else {
        let is_forwarded = has_recursors && !is_transfer;
        return if is_forwarded {
            Found::Forward(None)
        } else {
            Found::Reply(refused())
        };
    };
    if is_transfer {
        return Found::Reply(Reply::empty(Code::NotImp));
    }
    let is_remote = matches!(local.lookup, Lookup::Elsewhere(..))
        && ![TYPE_SOA, TYPE_NS].contains(&request.qtype);
    if let Some(outdated) = source.outdated.filter(|_| !is_remote) {
        let name = || {
            request
                .name
                .labels()
                .map(String::from_utf8_lossy)
                .collect::<Vec<_>>()
                .join(".")
        };
        debug!(name = ?name(), reason = outdated.reason(), "a DNS query failed");
        return Found::Reply(failure());
    }
    let (mut reply, findings) = Finder::find(request, &local, source, shuffler);
    let Findings {
        needs,
        optional_needs,
        has_failed,
        outside,
        basis,
    } = findings;
    if !needs.is_empty() {
        return Found::Missing {
            needs,
            is_optional: false,
        };
    }
    if has_failed {
        reply = failure();
    } else if !optional_needs.is_empty() {
        return Found::Missing {
            needs: optional_needs,
            is_optional: true,
        };
    }
    if !source.fetched.unanswered.is_empty() {
        reply
            .additional
            .push(all_datacenters::unanswered(&request.name, source));
    }
    match (basis, outside.filter(|_| has_recursors)) {
        _ if has_failed => Found::Reply(reply),
        (Some(basis), _) => Found::Instances(reply, basis),
        (_, Some(name)) => Found::Forward(Some((reply, name))),
        _ if local.is_reverse && has_recursors && reply.code == Code::NxDomain => {
            Found::Forward(None)
        }
        _ => Found::Reply(reply),
    }
}

fn failure() -> Reply {
    Reply {
        is_authoritative: false,
        ..Reply::empty(Code::ServFail)
    }
}

fn refused() -> Reply {
    Reply {
        is_authoritative: false,
        ..Reply::empty(Code::Refused)
    }
}
