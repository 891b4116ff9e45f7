//! Warns of the settings that the agent replaces with the nearest value that it can use, and of a
//! limit that leaves DNS answers empty.

use std::time::Duration;

use crate::error::Findings;
use crate::runtime::RuntimeConfig;

/// The maximum number of records in a UDP response to a DNS client without EDNS.
pub const UDP_ANSWERS_MAX: usize = 8;
/// The shortest interval and timeout of keepalives on the gRPC ports.
pub const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(1);

pub(crate) fn warn(config: &RuntimeConfig, findings: &mut Findings) {
    let answers = config.dns.udp_answers_max;
    if usize::try_from(answers).is_ok_and(|answers| answers > UDP_ANSWERS_MAX) {
        findings.warn(format!(
            "dns_config.udp_answer_limit is {answers}, but the agent uses {UDP_ANSWERS_MAX}"
        ));
    }
    if answers == 0 {
        findings.warn(format!(
            "dns_config.udp_answer_limit is 0, so DNS clients without EDNS get empty answers over \
             UDP. Set it to a number from 1 to {UDP_ANSWERS_MAX}"
        ));
    }
    let grpc = &config.grpc;
    for (name, time) in [
        ("interval", grpc.keepalive_interval),
        ("timeout", grpc.keepalive_timeout),
    ] {
        if time < KEEPALIVE_TIME_MIN {
            findings.warn(format!(
                "performance.grpc_keepalive_{name} is {time:?}, but the agent uses \
                 {KEEPALIVE_TIME_MIN:?}"
            ));
        }
    }
}
