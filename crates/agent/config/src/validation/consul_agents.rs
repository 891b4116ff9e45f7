//! The rules of `serve_consul_agents`: they adjust the settings that Consul's agents need in order
//! to join, and warn about the access that this leaves open.

use crate::error::Findings;
use crate::runtime::RuntimeConfig;
use crate::settings::Settings;

pub(super) fn complete(config: &mut RuntimeConfig, settings: &Settings, findings: &mut Findings) {
    let has_label = !config.join.serves_consul_agents && !config.join.label.is_empty();
    let supports_standby = config.role.server && !has_label;
    if config.join.starts_in_standby && !supports_standby {
        findings.warn(
            "start_in_standby has no effect: it is for servers with serve_consul_agents or an \
             empty gossip_label",
        );
    }
    if !config.join.serves_consul_agents {
        return;
    }
    if settings.is_set("gossip_label") && !config.join.label.is_empty() {
        let origin = settings.origin("gossip_label");
        findings.rule(format!(
            "{origin}: Consul's agents cannot join a pool that has a label. Remove it, or \
             serve_consul_agents"
        ));
    }
    config.join.label.clear();
    if config.role.server && !config.rpc_tls.files.verify_incoming {
        findings.warn(
            "with serve_consul_agents, anyone who can reach the server port can send requests \
             without the gossip key, as in Consul; only access control limits them. To require a \
             certificate, set tls.internal_rpc.verify_incoming",
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::{AgentArgs, Loaded, Machine, load};

    fn loaded(hcl: &str) -> Result<Loaded, String> {
        let args = AgentArgs {
            dev: true,
            hcl: vec![hcl.to_owned()],
            ..AgentArgs::default()
        };
        load(&args, &Machine).map_err(|errors| errors.to_string())
    }

    #[test]
    fn serving_consul_agents_empties_the_label_and_warns_of_the_open_port() {
        let warns = |loaded: &Loaded| loaded.warnings.iter().any(|text| text.contains("anyone"));
        let off = loaded("").unwrap();
        let on = loaded("serve_consul_agents = true").unwrap();
        assert_eq!(
            (off.config.join.label.as_str(), warns(&off)),
            ("tribune", false)
        );
        assert_eq!((on.config.join.label.as_str(), warns(&on)), ("", true));
        assert!(loaded("serve_consul_agents = true gossip_label = \"\"").is_ok());
        let refusal = loaded("serve_consul_agents = true gossip_label = \"a\"").unwrap_err();
        assert!(
            refusal.contains("cannot join a pool that has a label"),
            "{refusal}"
        );
    }
}
