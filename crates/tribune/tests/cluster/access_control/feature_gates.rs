//! Who may change a feature gate.

use super::*;

const GATE: &str = "/v1/operator/feature/consul-ai";

#[test]
fn a_feature_gate_is_set_with_the_permissions_of_the_caller() {
    let (_agent, root) = closed("");
    root.await_text(GATE, "EffectiveEnabled", true);
    let enable = json!({ "Enabled": true });

    let reader = root.grant(r#"operator = "read""#);
    assert_eq!(reader.put(GATE, &enable), 403);

    let writer = root.grant(r#"operator = "write""#);
    let changed = writer.write(GATE, &enable);
    assert_eq!(changed["Feature"]["EffectiveEnabled"], true);
}
