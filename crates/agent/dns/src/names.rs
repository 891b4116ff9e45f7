//! Decides whether DNS can find services, nodes and tags by their names, for the log and the `why`
//! command. The DNS server does not use these checks to answer questions, so a test below shows
//! that they agree with the way in which it parses a question.

use std::net::IpAddr;

use tracing::warn;

use super::wire::{LABEL_BYTES_MAX, Name};

/// A problem with a name. The string completes a sentence such as "its name ...".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameProblem {
    /// The name cannot be expressed in a DNS question, so DNS lookups will never find it. The
    /// string gives the reason, such as "is longer than the 63 bytes that DNS allows".
    NotFound(&'static str),
    /// DNS lookups for this name work, but some programs reject it as a host name.
    Unusual(&'static str),
}

/// Checks the name of a service, which must be a single DNS label.
pub fn service_problem(name: &str) -> Option<NameProblem> {
    if name.contains('.') {
        return Some(NameProblem::NotFound("has a dot, which ends a tag in DNS"));
    }
    labels_problem(name)
}

/// Checks the name of a node or a tag, which may consist of several DNS labels.
pub fn labels_problem(name: &str) -> Option<NameProblem> {
    let is_usual = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if name.split('.').any(str::is_empty) {
        return Some(NameProblem::NotFound(
            "is empty, or has nothing before or after a dot",
        ));
    }
    if name.split('.').any(|label| label.len() > LABEL_BYTES_MAX) {
        return Some(NameProblem::NotFound(
            "is longer than the 63 bytes that DNS allows",
        ));
    }
    if !name.split('.').all(|label| label.bytes().all(is_usual)) {
        let reason = "contains characters other than letters, digits and dashes, which many \
                      programs refuse in host names";
        return Some(NameProblem::Unusual(reason));
    }
    None
}

/// Whether a registered address can appear in a DNS answer: it is an IP address or a host name.
pub fn is_reachable(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok() || Name::parse(address).is_some()
}

/// Warns about a service whose name or tags are a problem for DNS.
pub fn warn_of_service(service: &str, tags: &[String]) {
    match service_problem(service) {
        Some(NameProblem::NotFound(reason)) => {
            warn!(service, "DNS cannot find this service: its name {reason}");
        }
        Some(NameProblem::Unusual(reason)) => {
            warn!(
                service,
                "some programs cannot ask DNS for this service: its name {reason}"
            );
        }
        None => {}
    }
    for tag in tags {
        if let Some(NameProblem::NotFound(reason)) = labels_problem(tag) {
            warn!(
                service,
                tag, "DNS cannot find this service by its tag, which {reason}"
            );
        }
    }
}

/// Warns about a node whose name is a problem for DNS.
pub fn warn_of_node(node: &str) {
    if let Some(NameProblem::NotFound(reason) | NameProblem::Unusual(reason)) = labels_problem(node)
    {
        warn!(node, "DNS may not find this node: its name {reason}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, LazyLock};

    use proptest::prelude::*;
    use tribune_config::RuntimeConfig;
    use tribune_fixtures::config;

    use super::super::question::{Lookup, local_name};
    use super::*;

    static CONFIG: LazyLock<Arc<RuntimeConfig>> = LazyLock::new(|| config(""));

    #[test]
    fn names_are_judged_as_programs_treat_them() {
        let long = "a".repeat(64);
        for (name, is_found, is_usual) in [
            ("web", true, true),
            ("Web-2", true, true),
            ("web_2", true, false),
            ("wéb", true, false),
            ("api.v1", false, false),
            (long.as_str(), false, false),
            ("", false, false),
        ] {
            let problem = service_problem(name);
            assert_eq!(
                !matches!(problem, Some(NameProblem::NotFound(_))),
                is_found,
                "{name}"
            );
            assert_eq!(problem.is_none(), is_usual, "{name}");
        }
        assert_eq!(labels_problem("node1.example.com"), None);
        assert!(matches!(
            labels_problem("node1..com"),
            Some(NameProblem::NotFound(_))
        ));
        for (address, expected) in [("::1", true), ("db.example.com", true), ("a..b", false)] {
            assert_eq!(is_reachable(address), expected, "{address}");
        }
    }

    proptest! {
        #[test]
        fn a_name_without_a_problem_is_found_by_a_question(name in "[a-z0-9._ -]{0,70}") {
            let question = Name::parse(&format!("{name}.service.consul"));
            let found = question.and_then(|question| local_name(&question, &CONFIG));
            let expected =
                Lookup::Service { service: name.as_str().into(), tag: None, connect: false };
            let is_found = found.is_some_and(|place| place.lookup == expected);
            let is_refused = matches!(service_problem(&name), Some(NameProblem::NotFound(_)));
            prop_assert_eq!(is_found, !is_refused);
        }
    }
}
