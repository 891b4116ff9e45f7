//! Recognises the Consul commands that Tribune does not support, and explains that to the user.

use tribune_api::messages;

/// The names of the Consul commands that Tribune does not support.
pub const MISSING: &[&str] = &[
    "connect redirect-traffic",
    "exec",
    "operator utilization",
    "peering",
    "resource",
    "troubleshoot",
];

const NO_EXEC: &str = "Tribune has no \"exec\", which would let whoever writes a key run programs \
    on all nodes: use ssh, or \"event\" with a watch";

/// Returns the name of the unsupported command that `words` starts with, if there is one.
pub(crate) fn find(words: &[String]) -> Option<&'static str> {
    MISSING.iter().copied().find(|name| {
        let count = name.split(' ').count();
        words
            .get(..count)
            .is_some_and(|words| name.split(' ').eq(words))
    })
}

pub(crate) fn refusal(program: &str, name: &str) -> String {
    match name {
        "exec" => NO_EXEC.to_owned(),
        // Source: Consul's responses, as recorded in transcripts/cli/operator.txt.
        "operator utilization" => messages::UTILIZATION_ENTERPRISE.to_owned(),
        _ => format!(
            "{name:?} is a Consul command that Tribune does not have yet; see {program} --help \
             for the available commands"
        ),
    }
}
